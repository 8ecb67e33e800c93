package frame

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
	minPause = time.Second // minimum time between two renders of a screen
	// maxPause is the interval at which an open screen is rendered again while the store is
	// unchanged. These renders pick up changes outside the replicated state, such as a node
	// becoming unreachable.
	maxPause = 3 * time.Second
	// backoffFactor limits the load from slow screens. The pause after a render is backoffFactor
	// times the duration of the render. That duration includes any time spent waiting for other
	// renders (see maxRenders).
	backoffFactor = 20
	maxBackoff    = 10 * time.Second // upper limit of the pause computed with backoffFactor
	heartbeat     = 10 * time.Second // keepalive interval; the script reconnects if a stream is idle for much longer
	loadTimeout   = 10 * time.Second
	maxRenders    = 2    // concurrent renders of live screens per node
	maxAddress    = 1024 // maximum URL length in bytes; a stream keeps its URL in memory
)

// liveScreen is the state of one screen that is open in a browser and receives live updates. It
// stores hashes of the rendered parts instead of their content.
type liveScreen struct {
	Screen
	user    string              // empty for a public screen
	shown   [][sha256.Size]byte // hashes of the parts that were sent to the browser
	expires int64               // session expiry that was last sent to the browser
	sent    time.Time
}

// stream sends a screen's live parts as server-sent events: first all parts, then only those that
// change. The stream is audited once. It closes when the session becomes invalid, the user loses
// permission, or this node loses leadership.
func (r *Request) stream(s Screen) error {
	if !s.Live {
		return ErrNoPage
	}
	r.Writer.Header().Set("Content-Type", "text/event-stream")
	err := r.streamUpdates(&liveScreen{Screen: s})
	if r.Context().Err() == nil {
		last := replyTo(err)
		last.Again = last.Again || last.Reason == hizov1.ReasonRateLimited
		_ = r.sendEvent(last)
	}
	return nil
}

// streamUpdates sends updates until an error stops the stream, and returns that error.
func (r *Request) streamUpdates(s *liveScreen) error {
	if len(r.URL.RequestURI()) > maxAddress {
		return Invalid("The address is too long for live updates. Use fewer filters.")
	}
	var live *gate.LiveView
	r.Ctx, live = gate.WithLiveView(r.Ctx, s.Template)
	if !s.Public {
		// the first RPC with this context writes the stream's audit record
		me, err := onOwnStack(func() (*hizov1.WhoAmIResponse, error) {
			return hizov1.NewAuthServiceClient(r.Conn).WhoAmI(r.Ctx, &hizov1.WhoAmIRequest{})
		})
		if err != nil {
			return err
		}
		s.user = me.GetPrincipal()
	}
	for {
		changed, began := live.Changed(), time.Now()
		parts, err := onOwnStack(func() ([]any, error) { return s.renderChanges(r) })
		if err == nil && len(parts) > 0 {
			err = live.ConfirmLeader(r.Ctx)
		}
		rest := min(max(minPause, backoffFactor*time.Since(began)), maxBackoff)
		if err == nil && (len(parts) > 0 || s.expires != r.Me.GetExpiresUnix() || time.Since(s.sent) >= heartbeat) {
			s.expires, s.sent = r.Me.GetExpiresUnix(), time.Now()
			err = r.sendEvent(reply{Tree: parts})
		}
		if err != nil {
			return err
		}
		if !pause(r.Ctx, rest, nil) || !pause(r.Ctx, maxPause-rest, changed) {
			return r.Ctx.Err()
		}
	}
}

// onOwnStack runs f in a new goroutine and waits for it. This keeps the caller's long-lived
// goroutine small, because any stack growth caused by f happens in the temporary goroutine.
func onOwnStack[T any](f func() (T, error)) (out T, err error) {
	panicked := make(chan any)
	go func() {
		defer func() { panicked <- recover() }()
		out, err = f()
	}()
	if p := <-panicked; p != nil {
		panic(p) // re-panic in the handler's goroutine, where net/http recovers and fails only this request
	}
	return out, err
}

// pause waits for d, or until wake is closed or ctx is done. It reports whether ctx is still
// active.
func pause(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// renderChanges renders the screen, and returns the parts that differ from those last sent.
func (s *liveScreen) renderChanges(r *Request) (parts []any, err error) {
	slots := r.h.renders
	if s.Public {
		slots = r.h.publicRenders
	}
	release, err := slots.Acquire(r.Ctx, s.user)
	if err != nil {
		return nil, err
	}
	defer release()
	if !s.Public {
		if err := r.Authenticate(); err != nil {
			return nil, err
		}
	}
	bounded := *r
	var cancel context.CancelFunc
	bounded.Ctx, cancel = context.WithTimeout(r.Ctx, loadTimeout)
	defer cancel()
	p, err := s.Load(&bounded)
	if err != nil {
		return nil, err
	}
	root, err := r.h.renderTree(s.Template, p.Data)
	if err != nil {
		return nil, err
	}
	before := s.shown
	s.shown = nil
	for _, part := range liveParts(root) {
		b, _ := json.Marshal(part) // cannot fail: only strings, slices and maps
		sum := sha256.Sum256(b)
		if s.shown = append(s.shown, sum); !slices.Contains(before, sum) {
			parts = append(parts, json.RawMessage(b))
		}
	}
	return parts, nil
}

func (r *Request) sendEvent(out reply) error {
	if _, err := fmt.Fprintf(r.Writer, "data: %s\n\n", r.encode(out)); err != nil {
		return err
	}
	return http.NewResponseController(r.Writer).Flush()
}
