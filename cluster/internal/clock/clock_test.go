package clock

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// The leader's clock is confirmed only if a majority of all voters agrees with it. A minority of
// wrong clocks cannot confirm it, whatever the order of the responses.
func TestMajorityOfClocks(t *testing.T) {
	const hour = 3_600_000
	for _, c := range []struct {
		voters  int
		offsets []int64 // offsets from the leader's clock in order of response, starting with the leader's own
		fine    bool
		right   string // expected target of the leadership transfer
	}{
		{1, []int64{0}, true, "n0"},
		{3, []int64{0}, false, ""},
		{3, []int64{0, 900}, true, "n0"},
		{3, []int64{0, -2 * hour}, false, ""},
		{3, []int64{0, -2 * hour, -2*hour + 50}, false, "n1"},
		{3, []int64{0, -1900, 1900}, true, "n0"},
		{5, []int64{0, 10}, false, ""},
		{5, []int64{0, 10, -2 * hour}, false, ""}, // two wrong clocks respond first
		{5, []int64{0, 10, -2 * hour, -2 * hour}, false, ""},
		{5, []int64{0, 10, -2 * hour, -2 * hour, -2 * hour}, false, "n2"},
		{5, []int64{0, 3000, -3000, 10, -10}, true, "n0"},
		{5, []int64{0, -3000, -3000, 0, -3000}, false, "n1"}, // a skew of three seconds also exceeds the limit
	} {
		got := Comparison{voters: c.voters, offsets: map[string]int64{}}
		for i, o := range c.offsets {
			id := fmt.Sprintf("n%d", i)
			got.readings = append(got.readings, fsm.ClockReading{Node: id})
			got.offsets[id] = o
		}
		if got.Confirmed() != c.fine || got.confirmedVoter() != c.right {
			t.Errorf("%d voters, offsets %v: confirmed %t, right is %q", c.voters, c.offsets, got.Confirmed(),
				got.confirmedVoter())
		}
	}
}
