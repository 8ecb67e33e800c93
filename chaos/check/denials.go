package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/history"
)

// forbiddenReasons lists the error reasons that clients must never get under any fault, because
// every call in a chaos run is valid and authorized.
var forbiddenReasons = []string{
	hizov1.ReasonUnauthenticated, hizov1.ReasonPermissionDenied, hizov1.ReasonInvalid, hizov1.ReasonRequestReused,
	hizov1.ReasonRequestExpired,
	hizov1.ReasonDeleted, hizov1.ReasonDestroyed, hizov1.ReasonInternal,
}

// Denials checks that no permitted call was denied. It ignores calls that use a revoked token or a
// deleted login binding, and job starts that reuse another job's request ID.
func Denials(events []history.Event) (violations []string) {
	ending := map[string]time.Duration{}
	starts := map[string]int{} // number of starts, by request ID
	for _, e := range events {
		if _, retry := ending[e.Token]; !retry && (e.Kind == history.Revoke || e.Kind == history.Unbind) {
			ending[e.Token] = e.Call
		}
		if e.Kind == history.Start {
			starts[e.Request]++
		}
	}
	for _, e := range events {
		if e.Outcome != history.No || !slices.Contains(forbiddenReasons, e.Reason) || e.Kind == history.Revoke {
			continue
		}
		if at, ends := ending[e.Token]; ends && e.Return >= at && e.Reason == hizov1.ReasonUnauthenticated {
			continue
		}
		if e.Client == ShareUser && e.Kind == history.Inject && e.Reason == hizov1.ReasonPermissionDenied {
			continue // see Shares
		}
		if starts[e.Request] > 1 && e.Reason == hizov1.ReasonRequestReused {
			continue
		}
		violations = append(violations, fmt.Sprintf("rejected: call %d (%s of %s as %s) failed with %s", e.ID, e.Kind,
			e.Key, e.Principal, e.Reason))
	}
	return violations
}
