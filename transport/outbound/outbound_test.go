package outbound

import (
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
)

func get(ctx context.Context, t *Transport, url string) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	return t.RoundTrip(r)
}

func TestResponseSize(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		number := func(name string) int { n, _ := strconv.Atoi(r.FormValue(name)); return n }
		w.Header().Set("Padding", strings.Repeat("x", number("header")))
		out := io.Writer(w)
		if r.FormValue("gzip") != "" {
			w.Header().Set("Content-Encoding", "gzip")
			z := gzip.NewWriter(w)
			defer z.Close()
			out = z
		}
		w.WriteHeader(cmp.Or(number("status"), http.StatusOK))
		_, _ = out.Write(make([]byte, number("body")))
	}))
	defer s.Close()
	small := Config{MaxBody: 1000, IsDownload: func(r *http.Request) bool { return r.URL.Path == "/object" }}
	for _, tt := range []struct {
		config  Config
		path    string
		maxRead int64
		want    string // part of the error
	}{
		{Config{}, "/?body=1048576", 1 << 20, "<nil>"},
		{Config{}, "/?body=1048577", 1 << 20, ErrTooLarge.Error()},
		{Config{}, "/?header=20000", 0, "headers exceeded"},
		{small, "/?body=5000", 1000, ErrTooLarge.Error()},
		{small, "/?body=100000&gzip=1", 1000, "<nil>"},
		{small, "/object?body=5000", 5000, "<nil>"},
		{small, "/object?body=5000&status=500", 1000, ErrTooLarge.Error()},
		{Config{Relay: true}, "/?body=2000000&status=500&header=20000", 2000000, "<nil>"},
		{Config{Relay: true}, "/?header=300000", 0, "headers exceeded"},
	} {
		var n int64
		response, err := get(t.Context(), New(tt.config), s.URL+tt.path)
		if err == nil {
			n, err = io.Copy(io.Discard, response.Body)
			response.Body.Close()
		}
		if n > tt.maxRead || !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: read %d bytes, %v; want at most %d, %s", tt.path, n, err, tt.maxRead, tt.want)
		}
		if used := requests.Used() + relayed.Used(); used != 0 {
			t.Fatalf("%s: %d slots are still in use", tt.path, used)
		}
	}
}

func TestHangingDestinationsStarveNoOther(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "healthy" {
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		}
	}))
	defer s.Close()
	// Use a new Transport for each request, to show that the limits apply to the whole process and
	// not per Transport.
	open := func(host string) (*http.Response, error) {
		return get(t.Context(), New(Config{Dial: func(context.Context, Route, string) (net.Conn, error) {
			return net.Dial("tcp", s.Listener.Addr().String())
		}}), "http://"+host)
	}
	ended := make(chan error, maxRequests)
	for i := range maxRequests / maxRequestsEach {
		host := fmt.Sprint("hanging", i)
		for range maxRequestsEach {
			response, err := open(host)
			if err != nil {
				t.Fatal(err)
			}
			defer response.Body.Close()
			go func() { _, err := io.ReadAll(response.Body); ended <- err }()
		}
		if response, err := open(host); !errors.Is(err, ErrBusy) {
			if err == nil {
				response.Body.Close()
			}
			t.Fatalf("a request above the limit of %s: %v", host, err)
		}
	}
	response, err := open("healthy")
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	if err := <-ended; !errors.Is(err, ErrBusy) {
		t.Errorf("the request that lost its slot: %v", err)
	}
}

// A delegated vault cannot take all slots by spreading its requests over many hosts or ports.
func TestServersOfAVaultShareOneLimit(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	defer s.Close()
	transport := New(Config{Dial: func(context.Context, Route, string) (net.Conn, error) {
		return net.Dial("tcp", s.Listener.Addr().String())
	}})
	ctx, admitted := WithAllowlist(t.Context(), Allowlist{Vault: "a"}), 0
	for port := range maxRequests {
		if response, err := get(ctx, transport, fmt.Sprint("http://hanging:", port+1)); err == nil {
			defer response.Body.Close()
			admitted++
		}
	}
	if admitted != maxRequestsEach {
		t.Errorf("%d requests were admitted, want %d", admitted, maxRequestsEach)
	}
}
