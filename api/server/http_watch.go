package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

// This file serves WatchService/Watch in two forms that curl can read: server-sent events and a
// long poll.

// The default and the maximum time that a long poll waits for an event, in seconds.
const (
	defaultPollWait = 25
	maxPollWait     = 300
)

// watchQuery holds the query parameters of a watch over HTTP.
type watchQuery struct {
	r      *http.Request
	cursor string
	wait   int // long-poll timeout in seconds; 0 if the endpoint has no wait parameter
}

func (q *watchQuery) decode(_ context.Context, into proto.Message) error {
	req := into.(*hizov1.WatchRequest)
	wrong := apierror.Newf(hizov1.ReasonInvalid,
		"the query is not valid: use secret=VAULT/PATH, prefix=VAULT/BEGINNING, pipeline=true or injectable=true, one cursor, and for a long poll wait=SECONDS from 1 to %d", maxPollWait)
	query, err := url.ParseQuery(q.r.URL.RawQuery)
	if err != nil {
		return wrong
	}
	for key, values := range query {
		for _, value := range values {
			switch {
			case !utf8.ValidString(value):
				return wrong
			case key == "secret" || key == "prefix":
				vault, path, _ := strings.Cut(value, "/")
				req.Filters = append(req.Filters, &hizov1.WatchRequest_Filter{
					Vault: vault, Path: path, Prefix: key == "prefix",
				})
			case len(values) > 1:
				return wrong
			case key == "pipeline" && value == "true":
				req.Pipeline = true
			case key == "injectable" && value == "true":
				req.Injectable = true
			case key == "wait" && q.wait > 0:
				if q.wait, err = strconv.Atoi(value); err != nil || q.wait < 1 || q.wait > maxPollWait {
					return wrong
				}
			case key != "cursor":
				return wrong
			}
		}
	}
	// Prefer the Last-Event-ID header. A client that reconnects reuses its original URL, whose
	// cursor is outdated.
	q.cursor = cmp.Or(q.r.Header.Get("Last-Event-ID"), query.Get("cursor"))
	req.Cursor = q.cursor
	return nil
}

func (s *Server) watchCall(x *exchange, q *watchQuery, begun func()) *httpCall {
	return &httpCall{
		rpc: s.rpcs[hizov1.WatchService_Watch_FullMethodName], s: s, decode: q.decode,
		header: x.Header().Add, begun: begun,
	}
}

// serveEvents sends each message of a watch as a server-sent event (HTML Standard, section 9.2).
// The event's ID is the message's cursor.
func (s *Server) serveEvents(x *exchange, r *http.Request) {
	if !x.requireMethod(r, http.MethodGet) {
		return
	}
	var writing sync.Mutex
	write := func(format string, args ...any) error {
		writing.Lock()
		defer writing.Unlock()
		if !x.begun {
			x.Header().Set("Content-Type", "text/event-stream")
			disableProxyBuffering(x.Header())
		}
		fmt.Fprintf(x, format, args...)
		x.Flush()
		return x.err
	}
	ctx, cancel := context.WithCancel(r.Context())
	var heartbeats sync.WaitGroup
	err := s.watchCall(x, &watchQuery{r: r}, func() {
		heartbeats.Go(func() {
			for write(": heartbeat\n\n") == nil {
				select {
				case <-time.After(s.limits.Heartbeat):
				case <-ctx.Done():
					return
				}
			}
		})
	}).runStream(ctx, func(m proto.Message) error {
		data, err := codec{json: true}.Marshal(m)
		if err != nil {
			return err
		}
		return write("id: %s\ndata: %s\n\n", m.(*hizov1.WatchResponse).GetCursor(), data)
	})
	cancel()
	heartbeats.Wait()
	if x.begun { // the stream has started, so send the error that ended the watch as a final event
		fmt.Fprint(x, "event: error\ndata: ")
		defer fmt.Fprint(x, "\n\n")
	}
	x.reject(0, err)
}

var errPolled = errors.New("the long poll is complete")

// servePoll serves a long poll. It responds with the first watch message that is not a heartbeat.
// On timeout, the response has only a cursor.
func (s *Server) servePoll(x *exchange, r *http.Request) {
	if !x.requireMethod(r, http.MethodGet) {
		return
	}
	ctx, end := context.WithCancelCause(r.Context())
	defer end(nil)
	q, response := &watchQuery{r: r, wait: defaultPollWait}, &hizov1.WatchResponse{}
	err := s.watchCall(x, q, func() {
		timer := time.AfterFunc(time.Duration(q.wait)*time.Second, func() { end(errPolled) })
		context.AfterFunc(ctx, func() { timer.Stop() })
	}).runStream(ctx, func(m proto.Message) error {
		if response = m.(*hizov1.WatchResponse); len(response.GetEvents()) > 0 || response.GetPosition() != nil {
			end(errPolled)
		}
		return nil
	})
	if status.Code(err) != codes.Canceled || !errors.Is(context.Cause(ctx), errPolled) {
		x.reject(0, err)
		return
	}
	response.Cursor = cmp.Or(response.Cursor, q.cursor)
	data, err := codec{json: true}.Marshal(response)
	if err != nil {
		x.reject(0, apierror.From(err))
		return
	}
	x.Header().Set("Content-Type", "application/json")
	_, _ = x.Write(data)
}
