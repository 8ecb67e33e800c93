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
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// This file rewrites links in responses that point to the upstream server. A job that followed such
// a link would bypass the proxy, or lose the proxy password in its URL.
//
// Rewriting must never alter a stored file, and the proxy cannot reliably tell from a response
// whether it is one. Bodies are therefore rewritten only for known protocols, and for the paths
// listed in the "links" option.

const (
	lfsType  = "application/vnd.git-lfs+json"
	pypiType = "application/vnd.pypi.simple." // followed by a version and a format (PEP 691)
)

var (
	// knownLinkPaths matches the request paths whose responses are known to contain links: the
	// pages of a Python package index, and Anthropic's message batches.
	knownLinkPaths = lazyregexp.New(`/\+?simple/([^/]+/)?$|/v1/messages/batches(/[^/]+(/cancel)?)?$`)
	// slashlessIndex matches the path of an HTML page of a Python package index when the trailing
	// slash is omitted.
	slashlessIndex = lazyregexp.New(`/\+?simple(/[^/]+)?$`)
	// pypiJSON matches a project or a release in PyPI's JSON API.
	pypiJSON = lazyregexp.New(`/pypi(/[^/]+){1,2}/json/?$`)
	// inline matches a Content-Disposition that is not an attachment (RFC 6266, section 4.2).
	inline = lazyregexp.New(`(?i)^(inline\s*(;|$)|$)`)

	linkOrigin = lazyregexp.New(`(?i)^(?:https?:)?//([^/?#]*)`)
	headerLink = lazyregexp.New(`<[^<>]*>`)
	htmlLink   = lazyregexp.New(`(?i)(\s(?:href|src|action)\s*=\s*)("[^"]*|'[^']*|[^\s"'>]+)`)
	// linkField matches the end of the name of a JSON field that holds a link.
	linkField = lazyregexp.New(`(?i)(url|uri|href|link|next|prev|previous)"$`)
)

// localLink rewrites a link from the upstream server so that it points to the proxy. `root` is the
// path prefix that contains the job's proxy password, or "". Links to other servers, and links
// relative to the current directory, are returned unchanged.
func (x *exchange) localLink(link, root string) string {
	plainHost := func(host string) string {
		return strings.TrimSuffix(strings.TrimSuffix(strings.ToLower(host), ":443"), ":80")
	}
	origin, target := "", link
	if m := linkOrigin().FindStringSubmatch(link); m != nil && plainHost(m[1]) == plainHost(x.base.Host) {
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
		// Make these relative links absolute first. Otherwise the job would resolve them to a path
		// that lacks its proxy password.
		if x.path == "" || strings.HasPrefix(value, "../") {
			if to, err := x.out.URL.Parse(value); err == nil {
				value = to.String()
			}
		}
		return x.localLink(value, x.root)
	case "Link":
		return headerLink().ReplaceAllStringFunc(value, func(link string) string {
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
		!inline().MatchString(resp.Header.Get("Content-Disposition")):
		return nil
	case media == lfsType && x.in.Method == http.MethodPost:
		// Put the job's proxy password in the link's path. It can't go in the Authorization header,
		// because git-lfs replaces that header with the one that the server supplies.
		root = strings.TrimSuffix("/"+x.job.Pass, "/")
	case strings.HasPrefix(media, pypiType), isHTML && strings.Contains(x.in.Header.Get("Accept"), pypiType):
	case isJSON && pypiJSON().MatchString(x.out.URL.Path):
	case !x.hasLinks(resp, isHTML):
		return nil
	}
	local := func(link string) string { return x.localLink(link, root) }
	if isJSON {
		return func(to io.Writer, from io.Reader) error { return rewriteJSON(to, from, local) }
	}
	return func(to io.Writer, from io.Reader) error { return rewriteHTML(to, from, local) }
}

// hasLinks reports whether the proxy should rewrite links in the response to this request's path.
// If the response looks like a stored file, a match by a wildcard pattern is not enough.
func (x *exchange) hasLinks(resp *http.Response, isHTML bool) bool {
	isFile := x.in.Method == http.MethodGet && !strings.HasSuffix(x.path, "/") &&
		(resp.Header.Get("Accept-Ranges") == "bytes" ||
			strings.Contains(strings.ToLower(resp.Header.Get("Content-Disposition")), "filename") ||
			slices.Contains([]string{".json", ".html", ".htm", ".xhtml", ".ipynb"}, strings.ToLower(path.Ext(x.path))))
	known := knownLinkPaths().MatchString(x.out.URL.Path) || isHTML && slashlessIndex().MatchString(x.out.URL.Path)
	return !isFile && known || slices.ContainsFunc(x.links, func(r httpRule) bool {
		return r.allows(x.in.Method, cmp.Or(x.path, "/")) && !(isFile && strings.HasSuffix(r.path, "*"))
	})
}

// rewritePieces copies a stream. It splits the stream after each delimiter, and replaces each piece
// with the result of `rewrite`. A piece longer than 64 KiB is copied unchanged, and `rewrite` is
// called with an empty slice instead.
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

// rewriteJSON copies a JSON stream, and applies `local` to each string that is an absolute URL. It
// also applies `local` to a string that begins with a slash, if the field's name indicates a link.
// All other bytes are copied unchanged.
func rewriteJSON(to io.Writer, from io.Reader, local func(string) string) error {
	var afterName, inLinkField, afterEscape bool // describe the previous piece
	return rewritePieces(to, from, '"', func(piece []byte) []byte {
		// There is no need to track whether this piece is inside a string, because JSON text
		// outside of strings never starts with "http" or "/".
		isLink := !afterEscape && (bytes.HasPrefix(piece, []byte("http")) ||
			inLinkField && (bytes.HasPrefix(piece, []byte("/")) || bytes.HasPrefix(piece, []byte(`\/`))))
		inLinkField = afterName && string(bytes.Join(bytes.Fields(piece), nil)) == `:"`
		afterName = linkField().Match(piece[max(0, len(piece)-len(`previous"`)):])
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
		for _, m := range htmlLink().FindAllSubmatchIndex(piece, -1) {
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
