package observe

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api/internal/lag"
	"github.com/hizo/hizo/cluster"
)

func TestASilentLeaderCountsAsLag(t *testing.T) {
	st := cluster.Status{Initialized: true, Leader: cluster.LeaderInfo{ID: "n2"}}
	if r := evaluateReadiness(st, 0, 40*time.Second); r.Ready || r.LagMS != 40_000 {
		t.Errorf("ready %v with a lag of %d ms, want not ready and 40 s", r.Ready, r.LagMS)
	}
}

func TestReadinessReasons(t *testing.T) {
	fine := cluster.Status{ID: "n1", Initialized: true, Leader: cluster.LeaderInfo{ID: "n2"}}
	with := func(change func(*cluster.Status)) cluster.Status {
		st := fine
		change(&st)
		return st
	}
	for _, tt := range []struct {
		name         string
		st           cluster.Status
		late, silent time.Duration
		want         []string
	}{
		{"ready", fine, 0, 0, nil},
		{"a little late", fine, lag.MaxLate, 0, nil},
		{"behind", fine, lag.MaxLate + 1, 0, []string{Behind}},
		{"the leader was never asked", fine, 0, -1, nil},
		{"the leader is silent", fine, 0, lag.MaxSilent + 1, []string{Behind}},
		{"not initialized", cluster.Status{ID: "n1", Sealed: true}, 0, -1, []string{NotInitialized}},
		{"sealed", with(func(s *cluster.Status) { s.Sealed = true }), 0, 0, []string{Sealed}},
		{"sealed manually, keys still held", with(func(s *cluster.Status) {
			s.SealedFlag = true
		}), 0, 0, []string{Sealed}},
		{"leaderless: late is a matter of course", with(func(s *cluster.Status) {
			s.Leader.ID = ""
		}), time.Hour, time.Hour, []string{Leaderless}},
		{"leader of full disks", with(func(s *cluster.Status) {
			s.Disk.Low, s.IsLeader, s.Accepting = true, true, true
		}), 0, 0, nil},
		{"leader whose clock is not confirmed", with(func(s *cluster.Status) {
			s.IsLeader = true
		}), 0, 0, []string{Leaderless}},
		{"full disk", with(func(s *cluster.Status) { s.Disk.Low = true }), 0, 0, []string{DiskFull}},
		{"several", with(func(s *cluster.Status) {
			s.Sealed, s.Disk.Low = true, true
		}), time.Minute, 0, []string{Sealed, Behind, DiskFull}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := evaluateReadiness(tt.st, tt.late, tt.silent)
			var got []string
			for _, reason := range r.Reasons {
				got = append(got, reason.Reason)
				if reason.Text == "" {
					t.Errorf("%s says nothing", reason.Reason)
				}
			}
			if len(got) != len(tt.want) || r.Ready != (len(tt.want) == 0) {
				t.Fatalf("got %v (ready %v), want %v", got, r.Ready, tt.want)
			}
			for i := range got {
				if got[i] != tt.want[i] {
					t.Errorf("got %v, want %v", got, tt.want)
				}
			}
		})
	}
}
