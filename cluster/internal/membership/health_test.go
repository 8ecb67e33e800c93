package membership

import (
	"context"
	"testing"
	"time"
)

// A member that responds but applies nothing must not look healthy.
func TestHealthTrackerReportsLag(t *testing.T) {
	applied := map[string]uint64{"near": 9, "far": 8}
	c := &HealthTracker{Probe: func(_ context.Context, id string) (uint64, error) { return applied[id], nil }}
	c.Reset()
	c.Poll(t.Context(), []string{"near", "far"}, 9)
	later := time.Now().Add(time.Minute)
	if near, far := c.LagOf("near", later), c.LagOf("far", later); near != 0 || far < time.Minute {
		t.Errorf("near is %v behind, far %v", near, far)
	}
}
