package wire

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// MethodList is the nonstandard HTTP method that Vault uses for listing.
const MethodList = "LIST"

// javaClient matches the User-Agent of the HTTP libraries that Spring Vault can use.
var javaClient = lazyregexp.New(`Java|Jetty|ReactorNetty`)

// Request is a parsed request to Vault's HTTP API.
type Request struct {
	Verb  string // HTTP method; PUT is reported as POST, and GET with ?list=true as MethodList
	Path  string // URL-decoded path below /v1/, without a trailing slash
	Query url.Values
	HTTP  *http.Request

	// maybeCLI is true if the request has the X-Vault-Request header, which the Vault and OpenBao
	// CLIs always send, unless it comes from a javaClient.
	maybeCLI bool
}

// Parse parses the method, the URL and the headers. It rejects paths that are not canonical, and
// headers that are unsafe to ignore: namespaces, response wrapping and inline authentication. All
// errors of this package are of type *Error.
func Parse(r *http.Request) (Request, error) {
	if strings.HasPrefix(r.URL.Path, "//") {
		return Request{}, Invalid(`the path begins with "//": remove the slash at the end of VAULT_ADDR`)
	}
	path, ok := strings.CutPrefix(r.URL.Path, "/v1/")
	if !ok || path == "" {
		return Request{}, Invalid("the path must have the form /v1/PATH: set VAULT_ADDR to a URL without a path")
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return Request{}, Invalid("the query of the URL is malformed")
	}
	if len(query["version"]) > 1 || len(query["list"]) > 1 {
		return Request{}, Invalid("the query names version or list twice")
	}
	// Reject these parameters instead of ignoring them, because they change which data the client
	// expects.
	for _, key := range []string{"help", "scan", "after", "read_snapshot_id"} {
		if query.Get(key) != "" {
			return Request{}, Invalid("the parameter %s is not supported: see docs/reference/vault-api.md", key)
		}
	}
	verb := r.Method
	if verb == http.MethodPut {
		verb = http.MethodPost
	}
	if text := query.Get("list"); text != "" && verb == http.MethodGet {
		list, err := strconv.ParseBool(text)
		if err != nil {
			return Request{}, Invalid("list is true or false")
		}
		if list {
			verb = MethodList
		}
	}
	// these paths may name a folder, so allow a trailing slash
	if verb == MethodList || strings.HasPrefix(path, MountsPath) {
		path = strings.TrimSuffix(path, "/")
	}
	for segment := range strings.SplitSeq(path, "/") {
		if segment == "" || segment == "." || segment == ".." {
			return Request{}, Invalid(
				`the path must not contain "//", "." or "..", and only a list may end with a slash`)
		}
	}
	maybeCLI := r.Header.Get("X-Vault-Request") != "" && !javaClient().MatchString(r.UserAgent())
	return Request{Verb: verb, Path: path, Query: query, HTTP: r, maybeCLI: maybeCLI}, checkHeaders(r.Header)
}

func checkHeaders(header http.Header) error {
	for key, values := range header {
		for _, value := range values {
			switch {
			case key == "X-Vault-Namespace" && value != "":
				return Invalid("Hizo has no namespaces: unset VAULT_NAMESPACE")
			case key == "X-Vault-Wrap-Ttl" && value != "":
				return Invalid("Hizo does not wrap responses: send the request without X-Vault-Wrap-TTL")
			case strings.HasPrefix(key, "X-Vault-Inline-Auth-"):
				return Invalid("Hizo has no inline authentication: log in first, and send the token")
			}
		}
	}
	return nil
}

// IsRead reports whether the request is a GET or a LIST.
func (r Request) IsRead() bool { return r.Verb == http.MethodGet || r.Verb == MethodList }

// Version returns the query parameter "version". 0 means the current version.
func (r Request) Version() (uint32, error) {
	text := r.Query.Get("version")
	if text == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, Invalid("version is a whole number; 0 is the current version")
	}
	return uint32(n), nil
}

// TokenOf returns the token of a request, or "".
func TokenOf(r *http.Request) string {
	if token := r.Header.Get("X-Vault-Token"); token != "" {
		return token
	}
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return token
	}
	return ""
}
