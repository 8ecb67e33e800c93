package server

import "runtime"

// pacer keeps many goroutines from becoming runnable at once, which would delay Raft heartbeats
// because Go's scheduler has no priorities. In each round of the scheduler, a pacer lets one
// goroutine per CPU proceed, in order of arrival. On an idle node, the wait takes a few
// microseconds.
type pacer chan struct{}

func newPacer() pacer { return make(pacer, runtime.GOMAXPROCS(0)) }

// wait returns when it is the caller's turn to use the CPU. It does nothing on a nil pacer.
func (p pacer) wait() {
	if p == nil {
		return
	}
	p <- struct{}{}
	runtime.Gosched()
	<-p
}
