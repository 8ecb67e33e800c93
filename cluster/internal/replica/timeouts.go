package replica

import (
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
		c.LeaderLeaseTimeout = factor * r.raftConfig.LeaderLeaseTimeout
		c.ElectionTimeout = factor * r.raftConfig.ElectionTimeout
		// Raise HeartbeatTimeout only on followers. A leader derives its heartbeat interval from
		// this timeout, and must not send heartbeats less often.
		if c.HeartbeatTimeout = r.raftConfig.HeartbeatTimeout; !r.IsLeader() {
			c.HeartbeatTimeout *= factor
		}
	})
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
