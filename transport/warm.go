package transport

import (
	"context"
	"sync"
	"time"
)

// spareStreams keeps one idle Raft stream open to each other member, to speed up elections.
// Followers have no other Raft traffic between them, so each election would otherwise start with
// slow, HSM-signed TLS handshakes. Mux.Warm replaces broken spare streams.
type spareStreams struct {
	mu     sync.Mutex
	spares map[string]*spare
	closed bool
}

type spare struct {
	s    *Stream
	read chan error // result of the background read; anything but a timeout means that the stream broke
}

func (w *spareStreams) init() { w.spares = make(map[string]*spare) }

// Warm keeps one idle Raft stream open to each of the given members, and closes the idle streams to
// all other nodes. It dials concurrently, and returns when all dials have finished. Call it about
// once a second.
func (m *Mux) Warm(ctx context.Context, ids []string) {
	want := make(map[string]bool, len(ids))
	var wg sync.WaitGroup
	for _, id := range ids {
		if id == m.cfg.ID || want[id] {
			continue
		}
		want[id] = true
		if m.warm.has(id) {
			continue
		}
		wg.Go(func() {
			s, err := m.dialMember(ctx, id, protoRaft)
			if err != nil {
				m.log.Debug("no stream in reserve", "peer", id, "error", err)
				return
			}
			m.warm.put(id, s)
		})
	}
	for _, id := range m.warm.others(want) {
		m.warm.drop(id)
	}
	wg.Wait()
}

func (w *spareStreams) has(id string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	sp := w.spares[id]
	if sp == nil {
		return false
	}
	select {
	case err := <-sp.read:
		sp.read <- err
		return false
	default:
		return true
	}
}

func (w *spareStreams) others(want map[string]bool) []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var ids []string
	for id := range w.spares {
		if !want[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

func (w *spareStreams) put(id string, s *Stream) {
	sp := &spare{s: s, read: make(chan error, 1)}
	w.mu.Lock()
	old := w.spares[id]
	closed := w.closed
	if !closed {
		w.spares[id] = sp
	}
	w.mu.Unlock()
	if closed {
		s.abort()
		return
	}
	if old != nil {
		old.s.abort()
	}
	// Detect a broken stream by reading in the background. The other node sends nothing on an idle
	// stream, so the read returns only if the stream breaks or spareStreams.take interrupts the
	// read.
	go func() {
		n, err := s.Read(make([]byte, 1))
		if n > 0 {
			err = ErrProtocol
		}
		sp.read <- err
	}()
}

// take removes and returns the spare stream to the given member. It returns nil if there is no such
// stream, or if the stream is broken.
func (w *spareStreams) take(id string) *Stream {
	w.mu.Lock()
	sp := w.spares[id]
	delete(w.spares, id)
	w.mu.Unlock()
	if sp == nil {
		return nil
	}
	_ = sp.s.SetReadDeadline(time.Unix(1, 0))
	if err := <-sp.read; !isTimeout(err) {
		sp.s.abort()
		return nil
	}
	_ = sp.s.SetReadDeadline(time.Time{})
	return sp.s
}

func (w *spareStreams) drop(id string) {
	w.mu.Lock()
	sp := w.spares[id]
	delete(w.spares, id)
	w.mu.Unlock()
	if sp != nil {
		sp.s.abort()
	}
}

func (w *spareStreams) close() {
	w.mu.Lock()
	w.closed = true
	spares := w.spares
	w.spares = make(map[string]*spare)
	w.mu.Unlock()
	for _, sp := range spares {
		sp.s.abort()
	}
}

func isTimeout(err error) bool {
	t, ok := err.(interface{ Timeout() bool })
	return ok && t.Timeout()
}
