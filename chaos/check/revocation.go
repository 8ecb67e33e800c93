package check

import (
	"fmt"
	"time"

	"github.com/hizo/hizo/chaos/history"
)

// Revocation checks that a call with a revoked token always fails if the call began after the
// revocation was acknowledged. It also returns the number of such calls that were denied.
func Revocation(events []history.Event) (decided int, violations []string) {
	ended := map[string]time.Duration{}
	for _, e := range events {
		if e.Kind == history.Revoke && e.Outcome == history.OK {
			ended[e.Token] = e.Return
		}
	}
	for _, e := range events {
		end, revoked := ended[e.Token]
		if e.Kind != history.UseOf || !revoked || e.Call <= end {
			continue
		}
		if e.Outcome == history.OK {
			violations = append(violations,
				fmt.Sprintf("revocation: call %d with login %s began %v after its revocation was acknowledged, and succeeded", e.ID, e.Token, e.Call-end))
		} else if e.Reason == "UNAUTHENTICATED" {
			decided++
		}
	}
	return decided, violations
}

// Requests checks that no two requests got the same new version of a key.
func Requests(events []history.Event) (violations []string) {
	owner := map[secretVersion]history.Event{}
	for _, e := range events {
		if e.Outcome != history.OK || e.Kind != history.Put && e.Kind != history.CAS {
			continue
		}
		at := secretVersion{e.Key, e.Version}
		if other, taken := owner[at]; taken {
			violations = append(violations,
				fmt.Sprintf("once: version %d of %s was acknowledged to request %s and to request %s", e.Version, e.Key,
					other.Request, e.Request))
		}
		owner[at] = e
	}
	return violations
}
