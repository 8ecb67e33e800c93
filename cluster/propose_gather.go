package cluster

import (
	"runtime"
	"time"
)

// Each entry costs every node a write to its disk and some messages, however few records it has. The callers of a large
// entry are likely to ask again at once, so the next entry waits a moment for them. PostgreSQL's commit_delay has the same purpose.
const (
	gatherFrom  = 16               // records of the entry before; after a smaller one nobody waits
	gatherDelay = time.Millisecond // at most; also at most half of the time that the entry before has taken
)

// expectAfter sets what the next entry waits for. mu is held.
func (p *proposer) expectAfter(f *flight) {
	p.awaited = 0
	if len(f.batch) >= gatherFrom {
		took := time.Since(f.sent)
		p.awaited, p.until = len(p.queue)+len(f.batch), f.sent.Add(took+min(gatherDelay, took/2))
	}
}

// gather returns when the next entry should be made.
func (p *proposer) gather() {
	runtime.Gosched() // calls that only wait for a processor join the entry
	for {
		p.mu.Lock()
		enough, left := len(p.queue) >= p.awaited, time.Until(p.until)
		p.mu.Unlock()
		if enough || left <= 0 {
			return
		}
		select {
		case <-p.wake:
		case <-time.After(left):
		case <-p.stop:
			return
		}
	}
}
