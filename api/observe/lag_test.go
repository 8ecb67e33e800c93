package observe

import (
	"context"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
)

func TestLag(t *testing.T) {
	start := time.Unix(1000, 0)
	now := start
	l := newLagTracker(func() time.Time { return now })
	at := func(seconds int) time.Time { now = start.Add(time.Duration(seconds) * time.Second); return now }
	expect := func(applied uint64, late, silent time.Duration) {
		t.Helper()
		if l1, s1 := l.behind(applied); l1 != late || s1 != silent {
			t.Errorf("applied %d at %s: late %s, silent %s; want %s and %s", applied, now.Sub(start),
				l1, s1, late, silent)
		}
	}
	expect(0, 0, -1)
	l.record(at(0), 100, 100)
	expect(100, 0, 0)
	l.record(at(1), 150, 100)
	l.record(at(2), 200, 120)
	l.record(at(3), 200, 120)
	expect(120, 2*time.Second, 0)
	at(4)
	expect(149, 3*time.Second, time.Second)
	expect(150, 2*time.Second, time.Second) // the leader's index at second 2 (200) has not been applied yet
	expect(200, 0, time.Second)
	// The lag of a node that hangs for a long time keeps growing, even when the sample buffer is
	// full.
	const many = 128
	for i := 5; i < 5+many; i++ {
		l.record(at(i), uint64(300+i), 200)
	}
	expect(200, (many-1)*time.Second, 0)
	expect(300+4+many, 0, 0)
}

// unanswered is a fake node whose polls of the leader always fail with the embedded error.
type unanswered struct{ error }

func (u unanswered) LeaderPosition(context.Context) (uint64, error) { return 0, u.error }
func (unanswered) Applied() uint64                                  { return 1 }

// A node that joins over a saturated link gets no response when it asks for the leader's index. It
// must not report that it has caught up.
func TestLagWithoutAnyResponse(t *testing.T) {
	now := time.Unix(1000, 0)
	l := newLagTracker(func() time.Time { return now })
	l.poll(t.Context(), unanswered{&cluster.NotLeaderError{}})
	now = now.Add(time.Hour) // time spent waiting for a join token does not count as lag
	for range 40 {
		l.poll(t.Context(), unanswered{context.DeadlineExceeded})
		now = now.Add(time.Second)
	}
	late, silent := l.behind(1)
	if r := evaluateReadiness(cluster.Status{Initialized: true, Leader: cluster.LeaderInfo{ID: "n2"}}, late,
		silent); r.Ready || r.LagMS != 40_000 {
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
		{"a little late", fine, maxLag, 0, nil},
		{"behind", fine, maxLag + 1, 0, []string{Behind}},
		{"the leader was never asked", fine, 0, -1, nil},
		{"the leader is silent", fine, 0, 2*maxLag + 1, []string{Behind}},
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
