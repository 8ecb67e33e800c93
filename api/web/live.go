package web

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
)

const (
	minPause   = time.Second      // between two renderings of one screen
	maxPause   = 3 * time.Second  // some facts change without the state: a node falls silent, a time passes
	restFactor = 20               // a screen rests so many times as long as its rendering took, with the wait for a place
	maxRest    = 10 * time.Second // but no longer
	heartbeat  = 10 * time.Second // the script takes a stream for dead that is silent much longer
	maxLoad    = 10 * time.Second
	maxRenders = 2    // live screens that one node renders at a time
	maxAddress = 1024 // bytes; the whole address goes into the audit record
)

// liveScreen is one open screen. Between renderings it keeps only hashes.
type liveScreen struct {
	screen
	shown   [][sha256.Size]byte // of the parts that the browser has
	expires int64               // end of the session, as the browser knows it
	sent    time.Time
}

// stream sends the live parts of a screen as server-sent events: first all, then those that have changed. It leaves one audit record.
// It ends with the session, with the right to the screen, and with this node's lead.
func (r *request) stream(s screen) error {
	if !s.live {
		return errNoPage
	}
	r.w.Header().Set("Content-Type", "text/event-stream")
	err := r.keepLive(&liveScreen{screen: s})
	if r.Context().Err() == nil {
		last := replyTo(err)
		last.Again = last.Again || last.Reason == hizov1.ReasonRateLimited
		_ = r.sendEvent(last)
	}
	return nil
}

// keepLive returns why the stream has ended.
func (r *request) keepLive(s *liveScreen) error {
	if len(r.URL.RequestURI()) > maxAddress {
		return invalid("The address is too long for live updates. Use fewer filters.")
	}
	var live *gate.LiveView
	r.ctx, live = gate.WithLiveView(r.ctx, s.template, r.URL.RequestURI())
	if !s.public {
		_, err := onOwnStack(func() (any, error) { // the one record
			return hizov1.NewAuthServiceClient(r.conn).WhoAmI(r.ctx, &hizov1.WhoAmIRequest{})
		})
		if err != nil {
			return err
		}
	}
	for {
		changed, began := live.Changed(), time.Now()
		parts, err := onOwnStack(func() ([]any, error) { return s.changes(r) })
		if err == nil && len(parts) > 0 {
			err = live.ConfirmLeader(r.ctx)
		}
		rest := min(max(minPause, restFactor*time.Since(began)), maxRest)
		if err == nil && (len(parts) > 0 || s.expires != r.me.GetExpiresUnix() || time.Since(s.sent) >= heartbeat) {
			s.expires, s.sent = r.me.GetExpiresUnix(), time.Now()
			err = r.sendEvent(reply{Tree: parts})
		}
		if err != nil {
			return err
		}
		if !pause(r.ctx, rest, nil) || !pause(r.ctx, maxPause-rest, changed) {
			return r.ctx.Err()
		}
	}
}

// onOwnStack calls f in another goroutine and waits. Policies and templates need a deep stack, which each open screen would keep.
func onOwnStack[T any](f func() (T, error)) (out T, err error) {
	panicked := make(chan any)
	go func() {
		defer func() { panicked <- recover() }()
		out, err = f()
	}()
	if p := <-panicked; p != nil {
		panic(p) // in the request's goroutine it ends only the request
	}
	return out, err
}

// pause waits for a time or until wake is closed. It reports whether ctx still lasts.
func pause(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// changes renders the screen, and returns the parts that the browser does not have.
func (s *liveScreen) changes(r *request) (parts []any, err error) {
	places := r.h.renders
	if s.public {
		places = r.h.doors
	}
	select {
	case places <- struct{}{}:
		defer func() { <-places }()
	case <-r.ctx.Done():
		return nil, r.ctx.Err()
	}
	if !s.public {
		if err := r.identify(); err != nil {
			return nil, err
		}
	}
	bounded := *r
	var cancel context.CancelFunc
	bounded.ctx, cancel = context.WithTimeout(r.ctx, maxLoad)
	defer cancel()
	p, err := s.load(&bounded)
	if err != nil {
		return nil, err
	}
	root, err := r.h.parsed(s.template, p.Data)
	if err != nil {
		return nil, err
	}
	before := s.shown
	s.shown = nil
	for _, part := range liveParts(root) {
		b, _ := json.Marshal(part) // has only texts, lists and maps
		sum := sha256.Sum256(b)
		if s.shown = append(s.shown, sum); !slices.Contains(before, sum) {
			parts = append(parts, json.RawMessage(b))
		}
	}
	return parts, nil
}

func (r *request) sendEvent(out reply) error {
	if _, err := fmt.Fprintf(r.w, "data: %s\n\n", r.encode(out)); err != nil {
		return err
	}
	return http.NewResponseController(r.w).Flush()
}
