package limit

import (
	"runtime"
	"sync/atomic"
	"time"
)

// Pacer keeps many goroutines from becoming runnable at once, which would delay Raft heartbeats
// because Go's scheduler has no priorities. In each round of the scheduler, a Pacer lets one
// goroutine per CPU proceed, in order of arrival. On an idle node, the wait takes a few
// microseconds.
type Pacer struct {
	passing chan struct{}
	waiting atomic.Int64
}

// NewPacer returns a Pacer for the CPUs that this process may use.
func NewPacer() *Pacer { return &Pacer{passing: make(chan struct{}, runtime.GOMAXPROCS(0))} }

// Wait returns when it is the caller's turn to use the CPU. It does nothing on a nil Pacer.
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

// backlogPerCPU is how many waiting goroutines per CPU count as a backlog.
const backlogPerCPU = 16

// AfterBacklog calls f once few goroutines wait for the Pacer, or after about two seconds. It does
// not block.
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
