package replica

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// The watchdog detects a stall by counting checks without progress, not by measuring elapsed time.
// A process that is paused or gets little CPU time also runs fewer checks, so it is not mistaken
// for a stalled one.
const (
	watchdogInterval = time.Second
	localChecks      = 15 // checks without progress after which work within this node counts as stuck
	// commitChecks is the number of checks without progress after which committing one entry is
	// considered stuck. It is higher than localChecks, because the largest entry may have to cross
	// a slow link.
	commitChecks = 120
)

// progressCheck watches one part of a node.
type progressCheck struct {
	name  string
	limit int
	// sample reports whether the part is idle, and returns a number that changes whenever the part
	// completes some work. It may block if the part is stuck.
	sample func() (idle bool, done uint64)

	result chan progressSample // receives the result of the running call of sample; nil if none runs
	done   uint64
	missed int // consecutive checks without progress
}

type progressSample struct {
	idle bool
	done uint64
}

// stuck reports whether the watched part has made no progress for more than c.limit checks. It
// evaluates the sample that the previous call requested, and then requests the next sample.
func (c *progressCheck) stuck() bool {
	c.missed++
	select {
	case s := <-c.result:
		if s.idle || s.done != c.done {
			c.missed = 0
		}
		c.done, c.result = s.done, nil
	default:
	}
	if c.result == nil {
		result := make(chan progressSample, 1)
		c.result = result
		go func() {
			idle, done := c.sample()
			result <- progressSample{idle, done}
		}()
	}
	return c.missed > c.limit
}

// Stalled returns an error if Raft's main loop, the state machine, the disk or the proposer has
// stopped making progress. A node that is slow, sealed or without a quorum is not stalled. Stalled
// never blocks.
func (r *Replica) Stalled() error {
	if err := r.stalled.Load(); err != nil {
		return *err
	}
	return nil
}

// watchdogLoop updates the result of Stalled until the node closes.
func (r *Replica) watchdogLoop() {
	checks := []*progressCheck{
		{name: "the state machine", limit: localChecks, sample: r.Store.Progress},
		{name: "Raft's main loop", limit: localChecks, sample: func() (bool, uint64) {
			// Use BootstrapCluster as a no-op probe of Raft's main loop. In every state, the loop
			// rejects an empty configuration without using the disk or the network. No other Raft
			// call passes through the loop without side effects.
			_ = r.Raft.BootstrapCluster(raft.Configuration{}).Error()
			return true, 0
		}},
		{name: "the disk", limit: localChecks, sample: func() (bool, uint64) {
			_ = r.parallel.Flush() // a leader appends outside Raft's main loop
			return true, 0
		}},
		{name: "the proposer", limit: commitChecks, sample: r.Proposer.progress},
	}
	var transferred uint64
	for range Every(r.Ctx, watchdogInterval) {
		// While a follower receives and restores a snapshot, its main loop and its state machine
		// are legitimately blocked.
		before := transferred
		transferred = r.Snapshots.Transferred()
		installing := transferred != before && !r.IsLeader()
		var err error
		for _, c := range checks {
			if installing {
				c.missed = 0
			}
			if c.stuck() && err == nil {
				err = fmt.Errorf("%s has made no progress for %d s or more: restart this node", c.name, c.limit)
			}
		}
		// Log in another goroutine, because a blocked logger may be the cause of the stall.
		switch was := r.stalled.Swap(&err); {
		case err != nil && (was == nil || *was == nil):
			go r.Log.Error("this node is stalled, and fails its probes", "error", err)
		case err == nil && was != nil && *was != nil:
			go r.Log.Info("this node makes progress again")
		}
	}
}

// progress reports whether the proposer is idle, and how many entries it has completed. The
// proposer is also considered idle if its queued records are only waiting for the voters to confirm
// the leader's clock.
func (p *Proposer) progress() (idle bool, completed uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.inflight) == 0 && (len(p.queue) == 0 || p.state != proposerOpen), p.completed
}
