package failover

import (
	"testing"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

func TestDistribution(t *testing.T) {
	var gaps []time.Duration
	for _, ms := range []time.Duration{12, 19, 20, 41} {
		gaps = append(gaps, ms*time.Millisecond)
	}
	const want = "gap, k\n   10 to   20 ms   2 ##\n   20 to   30 ms   1 #\n   30 to   40 ms   0\n   40 to   50 ms   1 #\n"
	if got := histogram(kind{id: "k", bucket: 10 * time.Millisecond}, gaps); got != want {
		t.Errorf("got\n%s", got)
	}
	if harness.Quantile(gaps, 0.5) != 19*time.Millisecond || harness.Quantile(gaps, 0.95) != 41*time.Millisecond {
		t.Error("percentiles are off")
	}
}

// The old leader keeps responding for a moment after it was told to transfer leadership. Those
// responses must not end the trial.
func TestLeadershipTransferIsMeasuredToItsEnd(t *testing.T) {
	from := time.Now()
	at := func(ms time.Duration) time.Time { return from.Add(ms * time.Millisecond) }
	w := newTrial(from, 2)
	w.acked(0, at(-3), at(1)) // write already in flight when the trial began
	w.acked(0, at(1), at(4))  // write acknowledged by the old leader
	w.acked(1, at(2), at(5))
	w.acked(0, at(4), at(65)) // write that waited for the new leader
	w.gone = at(66)
	w.acked(1, at(5), at(67))
	w.acked(0, at(66), at(69))
	if w.left != 1 {
		t.Errorf("%d writers are awaited, want 1", w.left)
	}
	w.acked(1, at(67), at(70))
	w.acked(0, at(70), at(900)) // write after the end of the trial
	if w.gap != 60*time.Millisecond || w.stall != 62*time.Millisecond || w.left != 0 {
		t.Errorf("gap %v, stall %v, %d left", w.gap, w.stall, w.left)
	}
}
