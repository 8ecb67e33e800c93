package replica

import (
	"cmp"
	"math/bits"
	"reflect"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/hashicorp/raft"
)

// A node considers itself starved of CPU time if at least minLateBeats of its last 64 timer ticks
// fired more than lateBeat late. It then multiplies Raft's timeouts by timeoutFactor. Otherwise it
// would mistake its own delays for failures of other nodes, and each needless election would
// discard work in progress.
const (
	lateBeat      = 30 * time.Millisecond
	minLateBeats  = 4
	timeoutFactor = 5
)

// timeoutLoop adapts Raft's timeouts to the CPU time that this process gets, until the node closes.
func (r *Replica) timeoutLoop() {
	var late uint64 // one bit per beat, the newest last
	was := false
	for due := range Every(r.Ctx, beat) {
		if late <<= 1; time.Since(due) > lateBeat {
			late |= 1
		}
		starved := bits.OnesCount64(late) >= minLateBeats
		if starved && !was {
			r.Log.Warn("this node is short of CPU time, so it waits longer before an election")
		}
		if starved || was {
			r.scaleTimeouts(starved)
		}
		was = starved
	}
}

func (r *Replica) scaleTimeouts(starved bool) {
	factor := time.Duration(1)
	if starved {
		factor = timeoutFactor
	}
	r.Reconfigure(func(c *raft.Config) {
		if r.fixedTimeouts {
			return
		}
		c.LeaderLeaseTimeout = factor * r.raftConfig.LeaderLeaseTimeout
		c.ElectionTimeout = factor * r.raftConfig.ElectionTimeout
		// Raise HeartbeatTimeout only on followers. A leader derives its heartbeat interval from
		// this timeout, and must not send heartbeats less often.
		if c.HeartbeatTimeout = r.raftConfig.HeartbeatTimeout; !r.IsLeader() {
			c.HeartbeatTimeout *= factor
		}
	})
}

// OverrideTimeouts sets Raft's heartbeat, election and lease timeouts to d, for tests. If d is 0, it
// restores the profile's timeouts. A follower applies them at once, but a leader first waits for
// its current lease to expire.
func (r *Replica) OverrideTimeouts(d time.Duration) error {
	r.Reconfigure(func(c *raft.Config) {
		r.fixedTimeouts = true
		c.LeaderLeaseTimeout = cmp.Or(d, r.raftConfig.LeaderLeaseTimeout)
	})
	r.reconfiguring.Lock()
	defer r.reconfiguring.Unlock()
	r.fixedTimeouts = d != 0
	c := r.Raft.ReloadableConfig()
	c.HeartbeatTimeout = cmp.Or(d, r.raftConfig.HeartbeatTimeout)
	c.ElectionTimeout = cmp.Or(d, r.raftConfig.ElectionTimeout)
	return r.Raft.ReloadConfig(c) // unlike Reconfigure, this restarts the running heartbeat timer
}

// Reconfigure changes the configuration of the running Raft instance.
//
// Raft.ReloadConfig cannot change the leader lease. So Reconfigure writes directly to the
// unexported field that holds Raft's configuration, which Raft rereads on every use. A longer lease
// is safe, because Hizo's reads do not rely on the lease. The lease only determines when an
// isolated leader steps down.
func (r *Replica) Reconfigure(change func(*raft.Config)) {
	r.reconfiguring.Lock()
	defer r.reconfiguring.Unlock()
	field := reflect.ValueOf(r.Raft).Elem().FieldByName("conf")
	current := reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Interface().(*atomic.Value)
	c := current.Load().(raft.Config)
	change(&c)
	current.Store(c)
}
