package transport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Numbers of spare Raft streams per member. Mux.warm holds the warmStreams first.
const (
	// warmStreams are opened in advance. A leader uses two: for entries and for heartbeats.
	warmStreams = 2
	// lateStreams are kept after a request timed out. A paused member causes a timeout on the two
	// streams in use, and then on the warmStreams.
	lateStreams = 2 + warmStreams
)

// spareStreams keeps one idle Raft stream open to each other member, to speed up elections.
// Followers normally have no Raft streams between them, and opening one needs a slow, HSM-signed
// TLS handshake. Without the spare streams, each election would start with such handshakes, and no
// election could succeed while the HSMs are down. Mux.Warm replaces broken spare streams.
type spareStreams struct {
	mu     sync.Mutex
	spares map[string]*spare
	closed bool
}

type spare struct {
	s    *Stream
	read chan error  // result of the background read; anything but a timeout means that the stream broke
	late atomic.Bool // whether the response to a request that timed out is still outstanding
}

func (w *spareStreams) init() { w.spares = make(map[string]*spare) }

// Warm opens, in advance, the streams to the given members that this node will need after a change
// of leader. The change then needs no HSM-signed TLS handshakes. If this node may vote, Warm keeps
// two idle Raft streams to each member. If it has a Splicer, Warm also opens the connection for
// forwarding clients. It closes idle Raft streams to nodes that are not in ids.
//
// Each call opens at most one stream per member, to spread the load on the HSMs. Warm dials
// concurrently, and returns when all dials of Raft streams have finished. Call it about once a
// second.
func (m *Mux) Warm(ctx context.Context, ids []string) {
	want := make(map[string]bool, len(ids))
	var wg sync.WaitGroup
	for _, id := range ids {
		if id != m.cfg.ID && !want[id] {
			want[id] = true
			wg.Go(func() { m.warmMember(ctx, id) })
		}
	}
	for i := range m.warm {
		for _, id := range m.warm[i].others(want) {
			m.warm[i].drop(id)
		}
	}
	wg.Wait()
}

func (m *Mux) warmMember(ctx context.Context, id string) {
	self, _ := m.cfg.Directory.Peer(m.cfg.ID)
	for i := range warmStreams {
		if !self.Raft || m.warm[i].has(id) {
			continue
		}
		if s, err := m.dialMember(ctx, id, protoRaft); err != nil {
			m.log.Debug("no stream in reserve", "peer", id, "error", err)
		} else if !m.warm[i].put(id, s, false) {
			s.abort()
		}
		return
	}
	if peer, _ := m.cfg.Directory.Peer(id); peer.Raft && m.forwarders.used.Load() { // only voters can lead
		m.forwarder(id).Connect()
	}
}

// keepLate makes a spare of a Raft stream whose request has timed out, and reports whether there
// was room for it. The stream becomes usable when the late response has arrived. Closing the stream
// instead would disconnect a slow member for as long as the HSMs are down.
func (m *Mux) keepLate(s *Stream) bool {
	_ = s.SetDeadline(time.Time{})
	for i := range lateStreams {
		if m.warm[warmStreams+i].put(s.peer.ID, s, true) {
			return true
		}
	}
	return false
}

func (w *spareStreams) has(id string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.spares[id].isOpen()
}

// isOpen reports whether sp is non-nil and not broken. The caller must hold spareStreams.mu.
func (sp *spare) isOpen() bool {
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

// put stores s as the spare stream to the given member. It returns false if w is closed or already
// has an open stream to that member. If late is true, one response on s is outstanding.
func (w *spareStreams) put(id string, s *Stream, late bool) bool {
	sp := &spare{s: s, read: make(chan error, 1)}
	sp.late.Store(late)
	w.mu.Lock()
	old := w.spares[id]
	if w.closed || old.isOpen() {
		w.mu.Unlock()
		return false
	}
	w.spares[id] = sp
	w.mu.Unlock()
	if old != nil {
		old.s.abort()
	}
	// Detect a broken stream by reading in the background. The other node sends nothing on an idle
	// stream, so the read returns only if the stream breaks or spareStreams.take interrupts the
	// read.
	go func() {
		if late {
			if err := skipResponse(s); err != nil {
				s.abort()
				sp.read <- err
				return
			}
			sp.late.Store(false)
		}
		n, err := s.Read(make([]byte, 1))
		if n > 0 {
			err = ErrProtocol
		}
		sp.read <- err
	}()
	return true
}

// take removes and returns the spare stream to the given member. It returns nil if there is no such
// stream, or if the stream is broken or still waits for a late response.
func (w *spareStreams) take(id string) *Stream {
	w.mu.Lock()
	sp := w.spares[id]
	if sp == nil || sp.late.Load() {
		w.mu.Unlock()
		return nil
	}
	delete(w.spares, id)
	w.mu.Unlock()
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
