package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"html"
	"io"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
)

// This file rewrites links to the upstream, which would lead a job past the proxy or lose its pass.
// A stored file must never change, and nothing in a response proves that it is not one. So bodies
// are rewritten only for known protocols, and for the paths of the option `links`.

const (
	lfsType  = "application/vnd.git-lfs+json"
	pypiType = "application/vnd.pypi.simple." // followed by a version and a format (PEP 691)
)

var (
	// knownLinkPaths matches the pages of a Python package index, and Anthropic's message batches.
	knownLinkPaths = regexp.MustCompile(`/\+?simple/([^/]+/)?$|/v1/messages/batches(/[^/]+(/cancel)?)?$`)
	// slashlessIndex matches the HTML pages of an index without their final slash.
	slashlessIndex = regexp.MustCompile(`/\+?simple(/[^/]+)?$`)
	// pypiJSON matches a project or a release in PyPI's JSON API.
	pypiJSON = regexp.MustCompile(`/pypi(/[^/]+){1,2}/json/?$`)
	// inline matches a Content-Disposition that is not an attachment (RFC 6266, section 4.2).
	inline = regexp.MustCompile(`(?i)^(inline\s*(;|$)|$)`)

	linkOrigin = regexp.MustCompile(`(?i)^(?:https?:)?//([^/?#]*)`)
	headerLink = regexp.MustCompile(`<[^<>]*>`)
	htmlLink   = regexp.MustCompile(`(?i)(\s(?:href|src|action)\s*=\s*)("[^"]*|'[^']*|[^\s"'>]+)`)
	// linkField matches the end of the name of a JSON field that holds a link.
	linkField = regexp.MustCompile(`(?i)(url|uri|href|link|next|prev|previous)"$`)
)

// localLink returns the link by which the job reaches the target of a link from the server. root is
// the path that holds the pass, or empty. Links to other servers, and links relative to the current
// directory, do not change.
func (x *exchange) localLink(link, root string) string {
	plainHost := func(host string) string {
		return strings.TrimSuffix(strings.TrimSuffix(strings.ToLower(host), ":443"), ":80")
	}
	origin, target := "", link
	if m := linkOrigin.FindStringSubmatch(link); m != nil && plainHost(m[1]) == plainHost(x.base.Host) {
		origin, target = "http://"+x.localHost(), link[len(m[0]):]
	} else if m != nil || !strings.HasPrefix(link, "/") {
		return link
	}
	rest, ok := strings.CutPrefix(target, x.base.EscapedPath())
	switch {
	case ok && (rest == "" || strings.Contains("/?#", rest[:1])):
		if origin+root == "" {
			return "/" + strings.TrimLeft(rest, "/") // with two slashes, the link would name a host
		}
		return origin + root + rest
	case origin == "": // outside the base URL, where the proxy does not lead
		return x.base.Scheme + "://" + x.base.Host + link
	}
	return link
}

// localHost returns the address by which the job has reached the proxy.
func (x *exchange) localHost() string {
	if x.in.Host == "" || len(x.in.Host) > 255 {
		return x.conn.LocalAddr().String()
	}
	return x.in.Host
}

// rewriteHeader rewrites the links in the value of a response header.
func (x *exchange) rewriteHeader(name, value string) string {
	switch name {
	case "Location", "Content-Location", "Operation-Location":
		// the job would resolve these relative links to a path without the pass
		if x.path == "" || strings.HasPrefix(value, "../") {
			if to, err := x.out.URL.Parse(value); err == nil {
				value = to.String()
			}
		}
		return x.localLink(value, x.root)
	case "Link":
		return headerLink.ReplaceAllStringFunc(value, func(link string) string {
			return "<" + x.localLink(link[1:len(link)-1], x.root) + ">"
		})
	}
	return value
}

// linkRewriter returns the function that copies a response's body and rewrites its links, or nil if
// the body must not change.
func (x *exchange) linkRewriter(resp *http.Response) func(to io.Writer, from io.Reader) error {
	media, root := mediaType(resp.Header), x.root
	isJSON := media == "application/json" || strings.HasSuffix(media, "+json")
	isHTML := media == "text/html" || strings.HasSuffix(media, "+html") || media == "application/xhtml+xml"
	switch {
	case !isJSON && !isHTML, resp.StatusCode/100 != 2, resp.StatusCode == http.StatusPartialContent,
		!inline.MatchString(resp.Header.Get("Content-Disposition")):
		return nil
	case media == lfsType && x.in.Method == http.MethodPost:
		// git-lfs replaces its own Authorization header, which may hold the pass, with the server's
		root = strings.TrimSuffix("/"+x.pass, "/")
	case strings.HasPrefix(media, pypiType), isHTML && strings.Contains(x.in.Header.Get("Accept"), pypiType):
	case isJSON && pypiJSON.MatchString(x.out.URL.Path):
	case !x.hasLinks(resp, isHTML):
		return nil
	}
	local := func(link string) string { return x.localLink(link, root) }
	if isJSON {
		return func(to io.Writer, from io.Reader) error { return rewriteJSON(to, from, local) }
	}
	return func(to io.Writer, from io.Reader) error { return rewriteHTML(to, from, local) }
}

// hasLinks reports whether the links in the response for this path are rewritten. A wildcard does
// not select what looks like a stored file.
func (x *exchange) hasLinks(resp *http.Response, isHTML bool) bool {
	isFile := x.in.Method == http.MethodGet && !strings.HasSuffix(x.path, "/") &&
		(resp.Header.Get("Accept-Ranges") == "bytes" ||
			strings.Contains(strings.ToLower(resp.Header.Get("Content-Disposition")), "filename") ||
			slices.Contains([]string{".json", ".html", ".htm", ".xhtml", ".ipynb"}, strings.ToLower(path.Ext(x.path))))
	known := knownLinkPaths.MatchString(x.out.URL.Path) || isHTML && slashlessIndex.MatchString(x.out.URL.Path)
	return !isFile && known || slices.ContainsFunc(x.links, func(r httpRule) bool {
		return r.allows(x.in.Method, cmp.Or(x.path, "/")) && !(isFile && strings.HasSuffix(r.path, "*"))
	})
}

// rewritePieces copies a stream, and passes each piece that ends with the delimiter through
// `rewrite`. A piece of more than 64 KiB is copied unchanged, and `rewrite` gets an empty piece in
// its place.
func rewritePieces(to io.Writer, from io.Reader, delimiter byte, rewrite func([]byte) []byte) error {
	out := bufio.NewWriterSize(to, 64<<10)
	in := bufio.NewReaderSize(readerFunc(func(b []byte) (int, error) {
		if err := out.Flush(); err != nil { // the read may block
			return 0, err
		}
		return from.Read(b)
	}), 64<<10)
	for tooLong := false; ; {
		piece, err := in.ReadSlice(delimiter)
		if err == nil && !tooLong {
			piece = rewrite(piece)
		} else {
			rewrite(nil)
		}
		_, _ = out.Write(piece) // the next Flush returns the error
		if tooLong = err == bufio.ErrBufferFull; err == io.EOF {
			return out.Flush()
		} else if err != nil && !tooLong {
			return err
		}
	}
}

// rewriteJSON rewrites each string that is an absolute link. It rewrites a string that begins with
// a slash only if the field's name says that it is a link. All other bytes stay as they are.
func rewriteJSON(to io.Writer, from io.Reader, local func(string) string) error {
	var afterName, inLinkField, afterEscape bool // describe the previous piece
	return rewritePieces(to, from, '"', func(piece []byte) []byte {
		// Between strings, JSON has no text that begins like a link.
		isLink := !afterEscape && (bytes.HasPrefix(piece, []byte("http")) ||
			inLinkField && (bytes.HasPrefix(piece, []byte("/")) || bytes.HasPrefix(piece, []byte(`\/`))))
		inLinkField = afterName && string(bytes.Join(bytes.Fields(piece), nil)) == `:"`
		afterName = linkField.Match(piece[max(0, len(piece)-len(`previous"`)):])
		afterEscape = len(piece) == 0 || bytes.HasSuffix(piece, []byte(`\"`))
		var link string
		if !isLink || json.Unmarshal(append([]byte{'"'}, piece...), &link) != nil || local(link) == link {
			return piece
		}
		var quoted bytes.Buffer
		encoder := json.NewEncoder(&quoted)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(local(link)) // cannot fail for a string
		return quoted.Bytes()[1 : quoted.Len()-len("\n")]
	})
}

// rewriteHTML rewrites the attributes that hold links. All other bytes stay as they are.
func rewriteHTML(to io.Writer, from io.Reader, local func(string) string) error {
	return rewritePieces(to, from, '>', func(piece []byte) []byte {
		var out []byte
		copied := 0
		for _, m := range htmlLink.FindAllSubmatchIndex(piece, -1) {
			start, end := m[4], m[5]
			if piece[start] == '"' || piece[start] == '\'' {
				start++
			}
			if link := html.UnescapeString(string(piece[start:end])); local(link) != link {
				out, copied = append(append(out, piece[copied:start]...), html.EscapeString(local(link))...), end
			}
		}
		return append(out, piece[copied:]...)
	})
}
