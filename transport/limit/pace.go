package limit

import (
	"runtime"
	"sync/atomic"
	"time"
)

// Pacer keeps many goroutines from becoming runnable at once. Go's scheduler has no priorities, so
// such a burst would delay Raft heartbeats. In each round of the scheduler, a Pacer lets one
// waiting goroutine per CPU proceed, in order of arrival. On an idle node, the wait takes a few
// microseconds.
type Pacer struct {
	passing chan struct{}
	waiting atomic.Int64
}

// NewPacer returns a Pacer for the CPUs that this process may use.
func NewPacer() *Pacer { return &Pacer{passing: make(chan struct{}, runtime.GOMAXPROCS(0))} }

// Wait blocks until the Pacer lets the calling goroutine proceed. It does nothing on a nil Pacer.
func (p *Pacer) Wait() {
	if p == nil {
		return
	}
	p.waiting.Add(1)
	defer p.waiting.Add(-1)
	p.pass()
}

func (p *Pacer) pass() {
	p.passing <- struct{}{}
	runtime.Gosched()
	<-p.passing
}

// backlogPerCPU is the threshold for AfterBacklog. The Pacer has a backlog if more than this many
// goroutines per CPU are waiting.
const backlogPerCPU = 16

// AfterBacklog calls f as soon as the Pacer has no backlog of waiting goroutines (see
// backlogPerCPU), or after about two seconds at the latest. It does not block while the backlog
// lasts.
func (p *Pacer) AfterBacklog(f func()) {
	behind := func() bool { return p != nil && p.waiting.Load() > int64(backlogPerCPU*cap(p.passing)) }
	if !behind() {
		f()
		return
	}
	go func() {
		for end := time.Now().Add(2 * time.Second); behind() && time.Now().Before(end); {
			p.pass()
		}
		f()
	}()
}
