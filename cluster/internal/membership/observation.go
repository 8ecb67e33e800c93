package membership

import (
	"time"

	"github.com/hizo/hizo/cluster/peerpb"
)

// Observation is what the leader learned about a member's health from its last poll.
type Observation struct {
	Report *peerpb.Report // the member's own report; nil if there is none. It must not be modified.
	// ClockOffset is a conservative estimate of how far the member's clock is ahead of the
	// leader's. It is negative if the member's clock is behind. The true offset is at least this
	// large in magnitude, because a slow response can only move the estimate toward zero.
	ClockOffset time.Duration
}

// observe stores a member's health report. `sent` and `received` are the local times at which the
// poll was sent and its response arrived.
func (mm *Manager) observe(id string, report *peerpb.Report, sent, received time.Time) {
	o := Observation{Report: report}
	if at := time.UnixMilli(report.GetTime()); report != nil {
		o.ClockOffset = max(at.Sub(received), 0) + min(at.Sub(sent), 0)
	}
	mm.observations.Store(id, o)
}

// Observed returns the last Observation of a member, or the zero value if the member has not been
// polled in this term or did not respond. It is meaningful only while this node leads.
func (mm *Manager) Observed(id string) Observation {
	stored, _ := mm.observations.Load(id)
	o, _ := stored.(Observation)
	return o
}
