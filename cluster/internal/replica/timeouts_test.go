package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A leader that hears from no follower steps down when its lease expires. This test also fails if a
// new version of hashicorp/raft no longer reads the lease from the field that Reconfigure changes.
func TestStarvedLeaderKeepsItsLeaseLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, starved := range []bool{false, true} {
			w := startWatched(t, "n1")
			w.raftConfig, _ = RaftConfig(Config{Logger: w.Log}, nil)
			w.scaleTimeouts(starved)
			w.Raft.AddVoter("unreachable", "unreachable", 0, 0)
			time.Sleep(1200 * time.Millisecond) // virtual time
			if got := w.Raft.State(); (got == raft.Leader) != starved {
				t.Errorf("starved: %v; the leader is now a %v", starved, got)
			}
			if got := w.Raft.ReloadableConfig().HeartbeatTimeout; got != w.raftConfig.HeartbeatTimeout {
				t.Errorf("starved: %v; the leader's heartbeat timeout is %v", starved, got)
			}
		}
	})
}
