package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"unicode"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// This file decides which headers the proxy forwards.

var (
	// hopHeaders are the hop-by-hop headers (RFC 9110, section 7.6.1).
	hopHeaders = []string{
		"Connection", "Proxy-Connection", "Keep-Alive", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
		"Expect", "Alt-Svc",
	}
	// credentialHeaders are removed from both requests and responses.
	credentialHeaders = []string{
		"Authorization", "Proxy-Authorization", "Cookie", "Set-Cookie", "X-Api-Key", "Api-Key", "Apikey",
		"X-Goog-Api-Key",
		"Private-Token", "Job-Token", "X-Auth-Token", "X-Vault-Token", "X-Amz-Security-Token",
	}
	// forwardingHeader matches the request headers that are removed because they describe another
	// proxy.
	forwardingHeader = lazyregexp.New(`^((X-)?Forwarded(-.*)?|X-Envoy-.*|X-Host|X-Real-Ip|Proxy)$`)
	// encodingHeader matches request headers that the proxy removes. They could make the server
	// encode the response in a way that hides the API key from the proxy's search.
	encodingHeader = lazyregexp.New(`^(.*Accept-Encoding|Accept-Charset|Request-Range|Sec-Websocket-Extensions)$`)
	// searchedCharset matches the lowercase charset parameter of each charset in which the proxy
	// can detect the API key.
	searchedCharset = lazyregexp.New(`charset="?(utf-?(8|16|32)|us-ascii|iso-8859-)`)
	// overrideHeaders are the prefixes of headers that make some servers use another method, path
	// or user. The proxy rejects a request that has one of these headers. Just removing the header
	// would make the request do something other than what the job asked for.
	overrideHeaders = []string{
		"X-Http-", "X-Method-", "X-Original-", "X-Rewrite-", "Script-Name", "X-Script-Name", "Path-Info",
		"Sudo", "Impersonate-", "X-Impersonate", "As-User", "X-As-User", "On-Behalf-Of", "X-On-Behalf-Of",
		"Remote-User", "X-Remote-User", "X-Remote-Group", "X-Webauth-", "Es-Security-Runas-User",
		"Opendistro-Security-Impersonate-As", "Dropbox-Api-Select-", "X-Redmine-Switch-User", "Mscrmcallerid",
		"Callerobjectid",
	}
)

// stripHeaders removes the headers that are not forwarded in either direction.
func stripHeaders(header http.Header) {
	for name := range strings.SplitSeq(strings.Join(header["Connection"], ","), ",") {
		header.Del(strings.TrimSpace(name))
	}
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		plain := normalizeHeader(name)
		return slices.Contains(hopHeaders, plain) || slices.Contains(credentialHeaders, plain)
	})
}

// normalizeHeader returns the canonical form of a header name, with a hyphen for each character
// that is not alphanumeric. CGI and WSGI servers treat all such characters as equal.
func normalizeHeader(name string) string {
	return http.CanonicalHeaderKey(strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return r
		}
		return '-'
	}, name))
}

func hasPrefix(s string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}

// requestHeader filters the headers or trailers of the job's request, and returns those to forward
// to the upstream server.
func (h *httpAPI) requestHeader(from http.Header, job Job) http.Header {
	header := from.Clone()
	stripHeaders(header)
	own := normalizeHeader(h.header)
	maps.DeleteFunc(header, func(name string, values []string) bool {
		plain := normalizeHeader(name)
		value := strings.Join(values, ",")
		return plain == own || forwardingHeader().MatchString(plain) || hasPrefix(plain, overrideHeaders) ||
			hidesKey(name, value) || job.Pass != "" && strings.Contains(value, job.Pass)
	})
	return header
}

// hidesKey reports whether a request header could make the server encode its response so that the
// proxy cannot detect the API key in it.
func hidesKey(name, value string) bool {
	plain := normalizeHeader(name)
	return encodingHeader().MatchString(plain) ||
		plain != name && slices.Contains(rangeHeaders, plain) || // only the usual spelling is widened
		plain == "Accept" && strings.Contains(searchedCharset().ReplaceAllString(strings.ToLower(value), ""), "charset")
}
