package sink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/hizo/hizo/transport/outbound"
)

// maxBodyBytes is the maximum body size of requests and responses. The limit is low because Loki
// rejects much larger requests with status 429, however often they are retried.
const maxBodyBytes = 1 << 20

// httpsProtocol describes how one kind of receiver accepts batches by POST.
type httpsProtocol struct {
	path        string // default path, used if the URL has none
	contentType string // Content-Type of requests
	scheme      string // scheme of the Authorization header
	// names of the sink options that this protocol accepts besides url, ca, cert, user and auth
	options []string

	encode func(b Batch, lines []Line) ([]byte, error)
	// check returns nil if the response confirms that all lines were accepted. Its errors must not
	// quote the response, which may echo the token or confidential audit data.
	check func(ctx context.Context, a httpsResponse, lines []Line) error
}

type httpsSender struct {
	*endpoint
	protocol httpsProtocol
	header   http.Header
	// keyHeader and keyParameter name the HTTP header or the query parameter that carries the
	// token, as set by the "auth" option. If both are empty, the token is sent in the Authorization
	// header.
	keyHeader, keyParameter string

	transport *outbound.Transport
}

// NewHTTPS returns a sender that posts JSON lines. Its options are url, ca, cert, user and auth.
func NewHTTPS(s Settings) (Sender, error) {
	return newHTTPSSender(s, httpsProtocol{
		path: "/", contentType: "application/x-ndjson", scheme: "Bearer",
		encode: func(_ Batch, lines []Line) (body []byte, _ error) {
			for _, l := range lines {
				body = append(append(body, l.Text...), '\n')
			}
			return body, nil
		},
		check: func(_ context.Context, a httpsResponse, _ []Line) error { return statusError(a.status) },
	})
}

func newHTTPSSender(s Settings, protocol httpsProtocol) (Sender, error) {
	h := new(httpsSender)
	if err := h.configure(s, protocol); err != nil {
		return nil, err
	}
	return h, nil
}

func (h *httpsSender) configure(s Settings, protocol httpsProtocol) (err error) {
	if h.endpoint, err = newEndpoint(s, "https", append(protocol.options, "user", "auth")...); err != nil {
		return err
	}
	if h.options["user"] != "" && h.token.Len() == 0 {
		return errors.New("option user needs a password; give it with --credential-file")
	}
	if err := h.parseAuth(); err != nil {
		return err
	}
	if strings.Trim(h.url.Path, "/") == "" {
		h.url.Path = protocol.path
	}
	h.protocol, h.header = protocol, http.Header{"Content-Type": {protocol.contentType}, "User-Agent": {"hizo"}}
	h.transport = outbound.New(outbound.Config{TLS: h.tls, Dial: h.dial, KeepAlive: true, MaxBody: maxBodyBytes})
	return nil
}

// parseAuth parses the "auth" option, whose value has the form header:NAME or query:NAME.
func (h *httpsSender) parseAuth() error {
	auth, ok := h.options["auth"]
	switch place, name, _ := strings.Cut(auth, ":"); {
	case !ok:
	case h.options["user"] != "":
		return errors.New("the options auth and user exclude each other")
	case h.token.Len() == 0:
		return errors.New("option auth needs a key; give it with --credential-file")
	case place == "header" && httpguts.ValidHeaderFieldName(name):
		h.keyHeader = name
	case place != "query" || name == "":
		return errors.New("option auth must be header:NAME or query:NAME")
	case h.url.Query().Has(name):
		return errors.New("option url must not have the parameter that option auth names")
	default:
		h.keyParameter = name
	}
	return nil
}

func (h *httpsSender) Close() error {
	h.transport.CloseIdleConnections()
	return nil
}

func (h *httpsSender) Send(ctx context.Context, b Batch) error { return h.deliver(ctx, b, b.Lines()) }

func (h *httpsSender) deliver(ctx context.Context, b Batch, lines []Line) error {
	body, err := h.protocol.encode(b, lines)
	if err != nil {
		return err
	}
	if half := len(lines) / 2; len(body) > maxBodyBytes && half > 0 {
		if err := h.deliver(ctx, b, lines[:half]); err != nil {
			return err
		}
		return h.deliver(ctx, b, lines[half:])
	}
	response, err := h.post(ctx, h.url, body)
	if err == nil {
		err = h.protocol.check(ctx, response, lines)
	}
	if err != nil {
		return fmt.Errorf("send to %s: %w", h.url.Host, err)
	}
	return nil
}

type httpsResponse struct {
	status int
	body   []byte
}

func (h *httpsSender) post(ctx context.Context, to *url.URL, body []byte) (httpsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeoutOf(ctx))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, to.String(), bytes.NewReader(body))
	if err != nil {
		return httpsResponse{}, err
	}
	request.Header = h.header.Clone()
	switch token := string(h.token.Reveal()); {
	case h.keyHeader != "":
		request.Header.Set(h.keyHeader, token)
	case h.keyParameter != "": // added only now, because the errors of NewRequest quote the URL
		pair := url.Values{h.keyParameter: {token}}.Encode()
		request.URL.RawQuery = strings.TrimPrefix(request.URL.RawQuery+"&"+pair, "&")
	case h.options["user"] != "":
		request.SetBasicAuth(h.options["user"], token)
	case token != "":
		request.Header.Set("Authorization", h.protocol.scheme+" "+token)
	}
	response, err := h.transport.RoundTrip(request)
	if err != nil {
		return httpsResponse{}, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if errors.Is(err, outbound.ErrTooLarge) {
		err = nil // most protocols need only the status, and the others reject a truncated body
	}
	return httpsResponse{response.StatusCode, body}, err
}

// statusError converts an HTTP status to an error, or to nil for 2xx. The error wraps ErrRejected
// if the status means that the request body is invalid or too large.
func statusError(status int) error {
	switch {
	case status/100 == 2:
		return nil
	case status == http.StatusBadRequest, status == http.StatusRequestEntityTooLarge,
		status == http.StatusUnprocessableEntity:
		return fmt.Errorf("%w with status %d", ErrRejected, status)
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return fmt.Errorf("status %d; check the credential and its permissions", status)
	case status/100 == 3, status == http.StatusNotFound, status == http.StatusMethodNotAllowed:
		return fmt.Errorf("status %d; check option url", status)
	}
	return fmt.Errorf("status %d", status)
}

// unexpectedResponse is the error for a 2xx response in the wrong format, for example the login
// page of a proxy.
func unexpectedResponse(receiver string) error {
	return fmt.Errorf("the response is not from %s; check option url", receiver)
}
