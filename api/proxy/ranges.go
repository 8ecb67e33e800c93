package proxy

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math"
	"mime"
	"net/http"
	"strconv"
	"strings"

	"github.com/hizo/hizo/api/proxy/internal/redact"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// This file serves range requests (RFC 9110, section 14). A job could try to extract the API key
// from a response by requesting ranges that are each too short to be recognized as the key. To
// prevent that, the proxy fetches each range with a margin on both sides and searches all of it. It
// then forwards only the requested bytes.

var (
	// rangeHeaders select a range. Azure Storage prefers its own header to the standard one.
	rangeHeaders = []string{"X-Ms-Range", "Range"}
	// digestHeader matches the headers that contain a checksum of the response body. The checksum
	// of a short range would reveal the range's bytes. ETag is not included: it is the same for all
	// ranges (RFC 9110, section 15.3.7), and clients need it to detect that a file has changed.
	digestHeader = lazyregexp.New(
		`(?i)^(Content-MD5|(Content-|Repr-)?Digest|X-Ms-Content-Crc64|X-Amz-Checksum-.*)$`)

	singleRange  = lazyregexp.New(`^bytes=(\d{0,18})-(\d{0,18})$`)
	contentRange = lazyregexp.New(`(?i)^\s*bytes[ =]\s*(\d{1,18})-(\d{1,18})/(\d{1,18}|\*)\s*$`)

	errRange = unsafeError("the server does not return the bytes around this range, " +
		"which the broker must search for the credential: request the whole file")
	errChanged       = unsafeError("the file has changed at the server: send the request again")
	errRangeComplete = errors.New("the range is complete")
)

// unknownSize stands in for a file's size when the server does not report the size.
const unknownSize = math.MaxInt64

// span is a range of byte positions that includes both ends.
type span struct{ first, last int64 }

func (s span) length() int64 { return s.last - s.first + 1 }

// widen adds a margin on both sides, within a file of the given size.
func (s span) widen(margin, size int64) span {
	return span{max(0, s.first-margin), min(s.last, size-1-margin) + margin}
}

// part is a byte range of a file, together with the file's total size.
type part struct {
	span
	size int64
}

func parseContentRange(value string) (p part, ok bool) {
	m := contentRange().FindStringSubmatch(value)
	if m == nil {
		return p, false
	}
	p = part{span{number(m[1], 0), number(m[2], 0)}, number(m[3], unknownSize)}
	return p, p.first <= p.last && p.last < p.size
}

func number(digits string, otherwise int64) int64 {
	if n, err := strconv.ParseInt(digits, 10, 64); err == nil {
		return n
	}
	return otherwise
}

// widenRange parses a Range header and extends its range by `margin` bytes on both sides. It
// returns the new header value, and a function that computes the originally requested range from
// the file's size. ok is false if the header is not a single byte range.
func widenRange(values []string, margin int64) (widened string, want func(size int64) span, ok bool) {
	m := singleRange().FindStringSubmatch(strings.Join(values, ","))
	if m == nil {
		return "", nil, false
	}
	first, last := number(m[1], 0), number(m[2], unknownSize)
	if m[1] == "" { // the last bytes of the file
		want = func(size int64) span { return span{max(0, size-last), size - 1} }
		return fmt.Sprint("bytes=-", last+margin), want, m[2] != "" && last > 0
	}
	if widened = fmt.Sprintf("bytes=%d-", max(0, first-margin)); m[2] != "" {
		widened += fmt.Sprint(last + margin)
	}
	return widened, func(size int64) span { return span{first, min(last, size-1)} }, first <= last
}

// fetch sends the job's request to the server, and returns the response to forward to the job.
//
// Each requested byte range must be fetched with a margin, so that it can be searched for the API
// key. For a single range, one request for the widened range is usually enough. Otherwise fetch
// takes the status and headers from the response to the original request, and fetches each range
// again with a margin. Only the range of a GET request is widened, because with other methods it
// may say where to write.
func (x *exchange) fetch() (response, error) {
	name := ""
	for _, candidate := range rangeHeaders {
		if x.out.Header[candidate] == nil {
			continue
		}
		x.dropDigests = true
		if name == "" && x.out.Method != http.MethodHead && x.scrub.Margin() > 0 {
			name = candidate
		}
	}
	if widened, want, ok := widenRange(x.out.Header[name], int64(x.scrub.Margin())); ok && x.repeatable() {
		resp, err := x.fetchRange(name, widened)
		if err != nil {
			return response{}, err
		}
		if !x.isPartial(resp, name) && resp.StatusCode != http.StatusRequestedRangeNotSatisfiable {
			return x.whole(resp), nil
		}
		if x.isPartOfRewritten(resp) {
			return x.refetchWhole(resp)
		}
		if got, ok := parseContentRange(resp.Header.Get("Content-Range")); ok && x.covers(resp, got, want(got.size)) {
			return x.narrow(resp, got, want(got.size)), nil
		}
		resp.Body.Close()
	}
	resp, err := x.roundTrip(x.out)
	if err != nil {
		return response{}, err
	}
	if name == "" || !x.isPartial(resp, name) {
		return x.whole(resp), nil
	}
	if x.isPartOfRewritten(resp) && x.repeatable() {
		return x.refetchWhole(resp)
	}
	return response{resp, func(to io.Writer) error {
		if p, ok := parseContentRange(resp.Header.Get("Content-Range")); ok {
			resp.Body.Close()
			return x.refetch(to, name, resp, p)
		}
		return x.copyMultipart(to, name, resp)
	}}, nil
}

// isPartOfRewritten reports whether resp is a range of a page whose links the proxy rewrites.
func (x *exchange) isPartOfRewritten(resp *http.Response) bool {
	return resp.StatusCode/100 == 2 && x.linkRewriter(&http.Response{StatusCode: http.StatusOK, Header: resp.Header}) != nil
}

// refetchWhole discards a partial response, and ignores the job's range, as a server may (RFC 9110,
// section 14.2). The server's offsets would not match those of the rewritten page.
func (x *exchange) refetchWhole(partial *http.Response) (response, error) {
	partial.Body.Close()
	r := x.out.Clone(x.ctx)
	deleteHeaders(r.Header, rangeHeaders...)
	resp, err := x.roundTrip(r)
	if err != nil {
		return response{}, err
	}
	if x.isPartial(resp, "Range") {
		resp.Body.Close()
		return response{}, errRange
	}
	return x.whole(resp), nil
}

func (x *exchange) repeatable() bool { return x.out.Method == http.MethodGet && !x.streamed }

func (x *exchange) fetchRange(name, value string) (*http.Response, error) {
	r := *x.out
	r.Header = r.Header.Clone()
	r.Header.Set(name, value)
	return x.roundTrip(&r)
}

// isPartial reports whether the response to a range request may contain byte ranges. The check is
// needed because some APIs use the range headers for pagination instead.
func (x *exchange) isPartial(resp *http.Response, name string) bool {
	if resp.ContentLength == 0 { // Go's servers respond with 206 to a range at the end of an empty file
		return false
	}
	inBytes := func(value string) bool { return strings.Contains(strings.ToLower(value), "byte") }
	return resp.StatusCode/100 == 2 && inBytes(resp.Header.Get("Content-Range")) ||
		resp.StatusCode == http.StatusPartialContent && (inBytes(x.out.Header.Get(name)) ||
			mediaType(resp.Header) == "multipart/byteranges")
}

// needed returns the byte range that must be searched for the API key before the range `want` can
// be forwarded to the job. For compressed data that is the whole file, because decompression must
// start at the beginning.
func (x *exchange) needed(resp *http.Response, want span, size int64) span {
	if isCompressed(resp.Header) {
		return span{0, size - 1}
	}
	return want.widen(int64(x.scrub.Margin()), size)
}

// covers reports whether a response with the byte range `got` contains the range `want`, plus the
// surrounding bytes that must be searched for the API key.
func (x *exchange) covers(resp *http.Response, got part, want span) bool {
	needed := x.needed(resp, want, got.size)
	return want.length() > 0 && got.first <= needed.first && got.last >= needed.last
}

// narrow converts a response with the byte range `got` into a response with only the range `want`.
func (x *exchange) narrow(resp *http.Response, got part, want span) response {
	if want != got.span {
		_, size, _ := strings.Cut(resp.Header.Get("Content-Range"), "/")
		resp.Header.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%s", want.first, want.last, size))
		resp.Header.Set("Content-Length", fmt.Sprint(want.length()))
		resp.ContentLength = want.length()
	}
	return response{resp, func(to io.Writer) error { return x.copySpan(to, resp, got, want) }}
}

// copySpan copies the byte range `want` from a response that contains the range `got`. It fails if
// an occurrence of the API key overlaps `want`.
func (x *exchange) copySpan(to io.Writer, resp *http.Response, got part, want span) (err error) {
	at, compressed := got.first, isCompressed(resp.Header)
	cut := writerFunc(func(b []byte) (int, error) {
		n := int64(len(b))
		from, end := max(want.first-at, 0), min(want.last+1-at, n)
		if at += n; from < end {
			if _, err := to.Write(b[from:end]); err != nil {
				return 0, err
			}
		}
		// Stop once the requested range has been copied. If the body is uncompressed and only a
		// little of it remains, keep reading instead, so that the connection can be reused.
		if at > want.last && (compressed || got.last-at > int64(len(bulkBuffer{}))) {
			return 0, errRangeComplete
		}
		return len(b), nil
	})
	if compressed {
		err = x.copyEncoded(cut, resp.Body, contentCodings(resp.Header))
	} else {
		err = x.scrub.Copy(cut, resp.Body, func(match redact.Match) error {
			if got.first+match.Last < want.first || got.first+match.First > want.last {
				return nil
			}
			return x.withhold(match)
		})
	}
	switch {
	case at > want.last:
		return nil
	case err == nil:
		return io.ErrUnexpectedEOF
	}
	return err
}

// refetch makes a new request for the byte range `want`, and copies that range to `to`. `original`
// is the server's earlier response for the same file.
func (x *exchange) refetch(to io.Writer, name string, original *http.Response, want part) error {
	if !x.repeatable() {
		return errRange
	}
	needed := x.needed(original, want.span, want.size)
	resp, err := x.fetchRange(name, fmt.Sprintf("bytes=%d-%d", needed.first, needed.last))
	if err != nil {
		return unsafeError(err.Error())
	}
	defer resp.Body.Close()
	got, ok := parseContentRange(resp.Header.Get("Content-Range"))
	if !ok && resp.StatusCode == http.StatusOK {
		got, ok = part{span{0, resp.ContentLength - 1}, resp.ContentLength}, true
	}
	if !ok || resp.StatusCode/100 != 2 || got.size != want.size || !x.covers(resp, got, want.span) {
		return errRange
	}
	for _, validator := range []string{"Etag", "Last-Modified", "Content-Encoding"} {
		if resp.Header.Get(validator) != original.Header.Get(validator) {
			return errChanged
		}
	}
	return x.copySpan(to, resp, got, want.span)
}

// copyMultipart copies a multipart/byteranges body, and refetches the data of each part. It does
// not use mime/multipart, which would not preserve the bytes between the parts.
func (x *exchange) copyMultipart(to io.Writer, name string, resp *http.Response) error {
	_, parameters, err := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	if err != nil || parameters["boundary"] == "" {
		return errRange
	}
	boundary, from := "--"+parameters["boundary"], bufio.NewReader(resp.Body)
	var next part
	for inHeader, hasRange := false, false; ; {
		line, readErr := from.ReadSlice('\n')
		if readErr != nil && readErr != io.EOF {
			return readErr
		}
		text := strings.TrimSpace(string(line))
		field, value, _ := strings.Cut(text, ":")
		switch {
		case x.scrub.Text(text) != text:
			return x.withhold(redact.Match{})
		case text == boundary:
			inHeader, hasRange = true, false
		case inHeader && strings.EqualFold(field, "Content-Range"):
			next, hasRange = parseContentRange(value)
		case !inHeader && text != "" && text != boundary+"--", inHeader && text == "" && !hasRange,
			digestHeader().MatchString(field):
			return errRange
		}
		if _, err := to.Write(line); err != nil || readErr == io.EOF {
			return err
		}
		if inHeader && text == "" {
			// Compare the data too, because the server may send neither ETag nor Last-Modified.
			first, second := sha256.New(), sha256.New()
			if _, err := io.CopyN(first, from, next.length()); err != nil {
				return err
			}
			if err := x.refetch(io.MultiWriter(to, second), name, resp, next); err != nil {
				return err
			}
			if !bytes.Equal(first.Sum(nil), second.Sum(nil)) {
				return errChanged
			}
			inHeader = false
		}
	}
}
