package runsocket

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/name/spelling"
	"github.com/hizo/hizo/cmd/hizo/internal/agent/sockapi"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// Observer is told the values of a response before the client can read them. Newer values from the
// same source replace them.
type Observer func(source string, served ...values.Value)

// wrap reads the values from the responses of next, so that no endpoint can leave one out.
func (o Observer) wrap(next http.Handler) http.Handler {
	if o == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		held := &heldResponse{ResponseWriter: w}
		next.ServeHTTP(held, r)
		body := held.body.Bytes()
		if len(body) == 0 {
			return
		}
		defer clear(body)
		if o.report(r, body) != nil {
			panic(http.ErrAbortHandler)
		}
		_, _ = w.Write(body) // fails only if the client has disconnected
	})
}

func (o Observer) report(r *http.Request, body []byte) error {
	var got struct {
		Values  []sockapi.Value
		Fields  map[string]sockapi.Value
		Version uint32
	}
	if err := json.Unmarshal(body, &got); err != nil {
		return err
	}
	variables, err := sockapi.Decode(got.Values)
	if err != nil {
		return err
	}
	for _, v := range variables {
		o(v.Name+"="+v.Text, v)
	}
	for field, v := range got.Fields {
		v.Text = name.Scheme + strings.TrimPrefix(r.URL.Path, "/v1/secrets/") + "#" + field
		v.Version = got.Version
		got.Fields[field] = v
	}
	fields, err := sockapi.Decode(slices.Collect(maps.Values(got.Fields)))
	// A client that wants one field gets them all. Masking a field such as db=0 would garble the output.
	fields = slices.DeleteFunc(fields, func(v values.Value) bool { return v.Bytes.Len() < spelling.MinLen })
	if len(fields) > 0 {
		o(r.URL.Path+"@"+r.URL.Query().Get("version"), fields...)
	}
	return err
}

// heldResponse holds back a JSON body. Other responses, such as the stream of versions, have no values.
type heldResponse struct {
	http.ResponseWriter
	body bytes.Buffer
}

func (h *heldResponse) Unwrap() http.ResponseWriter { return h.ResponseWriter }

func (h *heldResponse) Write(b []byte) (int, error) {
	if h.Header().Get("Content-Type") == "application/json" {
		return h.body.Write(b)
	}
	return h.ResponseWriter.Write(b)
}

// Forward passes the requests on l to the socket of the enclosing run, until ctx is done. A nested run
// uses it to observe the values that its command gets from that run.
func Forward(ctx context.Context, l net.Listener, outer string, o Observer) {
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: o.wrap(forwarder(outer))}
	go func() { _ = server.Serve(l) }() // it fails when the server is closed
	<-ctx.Done()
	_ = server.Close()
}

// forwarder is the path of the socket to which it passes requests.
type forwarder string

func (f forwarder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	resp, err := roundTrip(string(f), r)
	if err != nil {
		sockapi.Fail(w, sockapi.Denied("%v", err))
		return
	}
	defer resp.Body.Close()
	maps.Copy(w.Header(), resp.Header)
	w.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(flusher{w}, resp.Body); err != nil {
		panic(http.ErrAbortHandler)
	}
}

// flusher sends each write at once.
type flusher struct{ w http.ResponseWriter }

func (f flusher) Write(b []byte) (int, error) {
	n, err := f.w.Write(b)
	if err == nil {
		err = http.NewResponseController(f.w).Flush()
	}
	return n, err
}
