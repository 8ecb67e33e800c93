package keys

import (
	"testing"
	"time"
)

// If a member cannot store its share, the leader keeps checking it, but backs off instead of
// resharing after every check.
func TestShareCheckBacksOff(t *testing.T) {
	var w shareCheckBackoff
	now := time.Unix(0, 0)
	asked := func(lacking bool, d time.Duration) (n int) {
		for end := now.Add(d); now.Before(end); now = now.Add(100 * time.Millisecond) {
			if w.due(now) {
				n++
				w.observe(lacking, now)
			}
		}
		return n
	}
	if n := asked(true, time.Hour); n < 12 || n > 24 {
		t.Errorf("%d deals in an hour", n)
	}
	asked(false, maxShareCheckInterval)
	if n := asked(false, time.Minute); n != 30 {
		t.Errorf("asked %d times in a minute when nobody lacks a share", n)
	}
}
