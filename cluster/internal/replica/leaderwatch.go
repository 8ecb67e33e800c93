package replica

import (
	"sync"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// LeaderWatch signals changes of leadership.
type LeaderWatch struct {
	mu       sync.Mutex // guards changed
	changed  chan struct{}
	observer *raft.Observer
	done     chan struct{}
}

func (w *LeaderWatch) start(r *raft.Raft, changes prometheus.Counter) {
	seen := make(chan raft.Observation, 16)
	w.changed, w.done = make(chan struct{}), make(chan struct{})
	// The observer drops events when the channel is full. That is harmless, because the queued
	// events already trigger a signal.
	w.observer = raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.RegisterObserver(w.observer)
	go func() {
		for {
			select {
			case <-seen:
				changes.Inc()
			case <-w.done:
				return
			}
			w.Signal()
		}
	}()
}

func (w *LeaderWatch) Signal() {
	w.mu.Lock()
	defer w.mu.Unlock()
	close(w.changed)
	w.changed = make(chan struct{})
}

func (w *LeaderWatch) stop(r *raft.Raft) {
	r.DeregisterObserver(w.observer)
	close(w.done)
}

// Next returns a channel that is closed by the next Signal.
func (w *LeaderWatch) Next() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}
