// Package jsonapi is a small client for JSON APIs over HTTP. Its errors never contain a response
// body, which could hold a secret.
package jsonapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

const (
	maxResponseBytes = 1 << 20 // maximum size of a response body
	elementSize      = 192     // estimated memory of a decoded JSON value, in bytes
)

// Client calls a JSON API at one origin, for the duration of one rotation step. It follows no
// redirects.
type Client struct {
	target.Step
	Base      *url.URL
	transport *outbound.Transport
}

// NewClient returns a client for the API at the given base URL. Its errors name the given rotation
// step.
func NewClient(s target.Step, base *url.URL, config *tls.Config, dial outbound.DialFunc) Client {
	return Client{s, base, outbound.New(outbound.Config{
		TLS: config, Dial: dial, KeepAlive: true, MaxBody: maxResponseBytes,
	})}
}

// Close closes the idle connections.
func (h Client) Close() { h.transport.CloseIdleConnections() }

// Send sends one request. The `path` argument must be escaped and begin with a slash. A non-nil
// `body` is sent as JSON. An HTTP error status is returned in the Response, not as an error.
func (h Client) Send(ctx context.Context, method, path string, headers map[string]string, body any) (Response, error) {
	var data []byte
	if body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return Response{}, h.Permanent("the request does not encode as JSON")
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, strings.TrimSuffix(h.Base.String(), "/")+path,
		bytes.NewReader(data))
	if err != nil {
		return Response{}, h.Permanent("the request to %s has no valid URL", h.Base.Host)
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("User-Agent", "hizo")
	for name, text := range headers {
		request.Header.Set(name, text)
	}
	response, err := h.transport.RoundTrip(request)
	if err != nil {
		return Response{}, h.HTTPError(ctx, h.Base, err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	defer clear(text)
	if errors.Is(err, outbound.ErrTooLarge) {
		return Response{}, h.Permanent("%s responded with more than %d bytes", h.Base.Host, maxResponseBytes)
	} else if err != nil {
		return Response{}, h.HTTPError(ctx, h.Base, err)
	}
	elements := bytes.Count(text, []byte(",")) + bytes.Count(text, []byte("[")) + bytes.Count(text, []byte("{"))
	if err := target.Reserve(ctx, 2*len(text)+elements*elementSize); err != nil {
		return Response{}, h.HTTPError(ctx, h.Base, err)
	}
	result := Response{Status: response.StatusCode, Header: response.Header}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()              // float64 would round large IDs
	_ = decoder.Decode(&result.Body) // if the body is not JSON, only the status is used
	return result, nil
}

// StatusError returns the error for an unexpected status of an administrator's request. The call
// argument names the request, and must not contain a secret.
func (h Client) StatusError(call string, status int) error {
	switch {
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		return h.Transient(nil, "%s: %s responded with status %d: check the administrator's secret and permissions",
			call, h.Base.Host, status)
	case status >= 500, status == http.StatusRequestTimeout, status == http.StatusTooEarly,
		status == http.StatusTooManyRequests:
		return h.Transient(nil, "%s: %s responded with status %d", call, h.Base.Host, status)
	case status/100 == 3:
		return h.Permanent("%s: %s responded with status %d: redirects are not followed", call, h.Base.Host, status)
	}
	return h.Permanent("%s: %s sent an unexpected response, with status %d", call, h.Base.Host, status)
}

// Response is a response of an API. Its body can hold keys, so no part of it goes into an error.
type Response struct {
	Status int
	Header http.Header
	Body   any // decoded JSON body, or nil
}

// At returns the element of a decoded JSON tree that pointer (RFC 6901) refers to, or nil.
func At(tree any, pointer string) any {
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

// Text returns the string or number at a JSON pointer, and "" for any other type.
func Text(tree any, pointer string) string {
	switch v := At(tree, pointer).(type) {
	case string:
		return v
	case json.Number:
		return v.String()
	}
	return ""
}

// BasicAuth returns the value of the header Authorization (RFC 7617).
func BasicAuth(username, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(username+":"+password))
}

// Matches reports whether the response matches one of the patterns. A pattern is a status, such as
// "404", or a status and a condition on the body, such as "401 /reason=Login failed". Body values
// other than strings are compared in their JSON encoding.
func (a Response) Matches(patterns ...string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		status, condition, more := strings.Cut(pattern, " ")
		if same := status == strconv.Itoa(a.Status); !same || !more {
			return same
		}
		pointer, want, _ := strings.Cut(condition, "=")
		part := At(a.Body, pointer)
		text, _ := json.Marshal(part) // a value decoded from JSON always encodes
		return part == want || string(text) == want
	})
}
