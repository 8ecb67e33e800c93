package lag

import (
	"context"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
)

func TestLag(t *testing.T) {
	start := time.Unix(1000, 0)
	now := start
	l := NewTracker(func() time.Time { return now })
	at := func(seconds int) time.Time { now = start.Add(time.Duration(seconds) * time.Second); return now }
	expect := func(applied uint64, late, silent time.Duration) {
		t.Helper()
		if l1, s1 := l.Behind(applied); l1 != late || s1 != silent {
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
	l := NewTracker(func() time.Time { return now })
	l.poll(t.Context(), unanswered{&cluster.NotLeaderError{}})
	now = now.Add(time.Hour) // time spent waiting for a join token does not count as lag
	for range 40 {
		l.poll(t.Context(), unanswered{context.DeadlineExceeded})
		now = now.Add(time.Second)
	}
	if _, silent := l.Behind(1); silent != 40*time.Second {
		t.Errorf("the leader has been silent for %s, want 40 s", silent)
	}
}
