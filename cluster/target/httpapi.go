package target

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	maxAPIAnswer = 1 << 20          // bytes of the body of an answer
	apiTimeout   = 10 * time.Second // for one request with its answer
)

// httpAPI is a JSON API at one origin, for one call of a target. It follows no redirect and uses no proxy.
type httpAPI struct {
	step
	base      *url.URL
	transport *http.Transport
}

func newHTTPAPI(s step, base *url.URL, config *tls.Config, dialer *net.Dialer) httpAPI {
	return httpAPI{s, base, &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: config, TLSHandshakeTimeout: apiTimeout,
		DisableCompression: true, MaxResponseHeaderBytes: 16 << 10,
	}}
}

func (h httpAPI) close() { h.transport.CloseIdleConnections() }

// send makes one request. path is escaped and begins with a slash. body is sent as JSON unless it is nil. Any status is an answer.
func (h httpAPI) send(ctx context.Context, method, path string, headers map[string]string, body any) (apiAnswer, error) {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	var data []byte
	if body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return apiAnswer{}, h.permanent("the request does not encode as JSON")
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, strings.TrimSuffix(h.base.String(), "/")+path, bytes.NewReader(data))
	if err != nil {
		return apiAnswer{}, h.permanent("the request to %s has no valid URL", h.base.Host)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("User-Agent", "hizo")
	for name, text := range headers {
		request.Header.Set(name, text)
	}
	response, err := h.transport.RoundTrip(request)
	if err != nil {
		return apiAnswer{}, hookError(ctx, h.step, h.base, err)
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, maxAPIAnswer+1))
	defer clear(text)
	if err = errors.Join(err, response.Body.Close()); err != nil {
		return apiAnswer{}, hookError(ctx, h.step, h.base, err)
	}
	if len(text) > maxAPIAnswer {
		return apiAnswer{}, h.permanent("%s answers with more than %d bytes", h.base.Host, maxAPIAnswer)
	}
	answer := apiAnswer{status: response.StatusCode}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()              // a float would round large ids
	_ = decoder.Decode(&answer.body) // without JSON, the status alone is the answer
	return answer, nil
}

// unexpected makes the error for an answer to the administrator. call must hold no value.
func (h httpAPI) unexpected(call string, status int) error {
	switch {
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return h.passing(nil, "%s: %s answers with status %d: check the administrator's secret and rights", call, h.base.Host, status)
	case status >= 500, status == http.StatusRequestTimeout, status == http.StatusTooEarly, status == http.StatusTooManyRequests:
		return h.passing(nil, "%s: %s answers with status %d", call, h.base.Host, status)
	case status/100 == 3:
		return h.permanent("%s: %s answers with status %d: redirects are not followed", call, h.base.Host, status)
	}
	return h.permanent("%s: %s gives an answer that is not expected, with status %d", call, h.base.Host, status)
}

// apiAnswer is an answer of an API. Its body can hold keys, so no part of it goes into an error.
type apiAnswer struct {
	status int
	body   any // decoded JSON, or nil
}

// jsonAt returns the part of a tree that a JSON pointer (RFC 6901) names, or nil.
func jsonAt(tree any, pointer string) any {
	for _, name := range strings.Split(pointer, "/")[1:] {
		if list, ok := tree.([]any); ok {
			i, err := strconv.Atoi(name)
			if err != nil || i < 0 || i >= len(list) {
				return nil
			}
			tree = list[i]
			continue
		}
		object, _ := tree.(map[string]any)
		tree = object[strings.ReplaceAll(strings.ReplaceAll(name, "~1", "/"), "~0", "~")]
	}
	return tree
}

// jsonText returns the string or number at a pointer, and "" for anything else.
func jsonText(tree any, pointer string) string {
	switch v := jsonAt(tree, pointer).(type) {
	case string:
		return v
	case json.Number:
		return v.String()
	}
	return ""
}

// basicAuth returns the value of the header Authorization (RFC 7617).
func basicAuth(username, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(username+":"+password))
}
