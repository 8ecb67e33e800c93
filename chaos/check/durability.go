package check

import (
	"fmt"

	"github.com/hizo/hizo/chaos/history"
)

// Durability checks the secret versions that were read back at the end of a run. Each version must
// exist and have the value that was written. A version without an acknowledged write must have the
// value of a write whose outcome is unknown. Durability also returns the number of versions
// checked.
func Durability(events []history.Event) (reread int, violations []string) {
	written := map[secretVersion]string{}
	perhaps := map[string]bool{} // keys and values of writes that may have taken effect
	for _, e := range events {
		if e.Kind != history.Put && e.Kind != history.CAS {
			continue
		}
		switch e.Outcome {
		case history.OK:
			written[secretVersion{e.Key, e.Version}] = e.Value
		case history.Unknown:
			perhaps[e.Key+" "+e.Value] = true
		}
	}
	for _, e := range events {
		if e.Kind != history.Reread {
			continue
		}
		reread++
		want, acknowledged := written[secretVersion{e.Key, e.Version}]
		switch {
		case e.Outcome != history.OK:
			violations = append(violations, fmt.Sprintf("lost: version %d of %s can't be read at the end: %s",
				e.Version, e.Key, e.Reason))
		case acknowledged && e.Value != want, !acknowledged && !perhaps[e.Key+" "+e.Value]:
			violations = append(violations, fmt.Sprintf(
				"lost: version %d of %s holds another value than was written (call %d)", e.Version, e.Key, e.ID))
		}
	}
	return reread, violations
}
