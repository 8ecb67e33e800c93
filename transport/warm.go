package transport

import (
	"context"
	"sync"
	"time"
)

// spareStreams keeps one spare Raft stream for each other member. Followers have no streams to each
// other while there is a leader. So without spares, each election would begin with handshakes, for
// which two HSMs have to sign. A stream that breaks while it waits is replaced by the next Warm.
type spareStreams struct {
	mu     sync.Mutex
	spares map[string]*spare
	closed bool
}

type spare struct {
	s    *Stream
	read chan error // how reading from the stream ended: it works only if that was a timeout
}

func (w *spareStreams) init() { w.spares = make(map[string]*spare) }

// Warm makes sure that there is a spare Raft stream to each of these members, and to no others. It
// dials all at the same time, and waits for them. Call it every second or so.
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
		s.cut()
		return
	}
	if old != nil {
		old.s.cut()
	}
	// The other node sends nothing before it gets a request. So this read ends when the stream
	// breaks, or when take sets a deadline.
	go func() {
		n, err := s.Read(make([]byte, 1))
		if n > 0 {
			err = ErrProtocol
		}
		sp.read <- err
	}()
}

// take returns the spare stream, or nil if there is none that works.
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
		sp.s.cut()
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
		sp.s.cut()
	}
}

func (w *spareStreams) close() {
	w.mu.Lock()
	w.closed = true
	spares := w.spares
	w.spares = make(map[string]*spare)
	w.mu.Unlock()
	for _, sp := range spares {
		sp.s.cut()
	}
}

func isTimeout(err error) bool {
	t, ok := err.(interface{ Timeout() bool })
	return ok && t.Timeout()
}
