package check

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
)

// ShareUser is the Event.Client of the jobs that inject a secret of another vault.
const ShareUser = "share-user"

// shareTimes holds the times at which a vault share's creation was requested (adding) and
// acknowledged (added), and at which its removal was requested (removing) and acknowledged
// (removed). A time is math.MaxInt64 if that step has not happened.
type shareTimes struct{ adding, added, removing, removed time.Duration }

// Shares checks that adding and removing a vault share is linearizable. A ShareUser job may get the
// secret only while a share might exist. The job must be allowed while a share certainly exists.
// Shares also returns the number of denials.
func Shares(events []history.Event) (denied int, violations []string) {
	byName := map[string]*shareTimes{}
	var shares []*shareTimes
	for _, e := range events {
		if e.Kind != history.Share && e.Kind != history.Unshare {
			continue
		}
		s := byName[e.Token]
		if s == nil {
			s = &shareTimes{math.MaxInt64, math.MaxInt64, math.MaxInt64, math.MaxInt64}
			byName[e.Token], shares = s, append(shares, s)
		}
		asked, acknowledged := &s.adding, &s.added
		if e.Kind == history.Unshare {
			asked, acknowledged = &s.removing, &s.removed
		}
		if *asked = min(*asked, e.Call); e.Outcome == history.OK {
			*acknowledged = e.Return
		}
	}
	for _, e := range events {
		if e.Client != ShareUser || e.Kind != history.Inject {
			continue
		}
		possible := func(s *shareTimes) bool { return s.adding <= e.Return && e.Call <= s.removed }
		certain := func(s *shareTimes) bool { return s.added < e.Call && e.Return < s.removing }
		if e.Outcome == history.OK && !slices.ContainsFunc(shares, possible) {
			violations = append(violations, fmt.Sprintf("share: call %d got %s while it was not shared", e.ID, e.Key))
		} else if e.Reason == hizov1.ReasonPermissionDenied {
			if denied++; slices.ContainsFunc(shares, certain) {
				violations = append(violations, fmt.Sprintf("share: call %d was denied %s while it was shared", e.ID, e.Key))
			}
		}
	}
	return denied, violations
}
