package check

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/hizo/hizo/chaos/history"
)

// register models a secret as clients see it: a value, and a version that each write increments.
type register struct {
	version uint32
	value   string
}

// model is the linearizability model of a secret: a register with compare-and-set, whose writes may
// have an unknown outcome. The model rejects stale reads, writes that are applied twice, and
// acknowledged writes that are lost.
var model = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, output any) (bool, any) {
		s, e := state.(register), output.(history.Event)
		next := register{s.version + 1, e.Value}
		switch e.Kind {
		case history.Reveal, history.Inject, history.UseOf:
			return s.version == e.Version && s.value == e.Value, s
		case history.Put:
			if e.Outcome == history.Unknown {
				// Treat the write as successful. If it never took effect, the checker can order it
				// after all other calls, where no read observes it.
				return true, next
			}
			return next.version == e.Version, next
		case history.CAS:
			switch e.Outcome {
			case history.Unknown:
				if s.version == e.CAS {
					return true, next
				}
				return true, s
			case history.OK:
				return s.version == e.CAS && next.version == e.Version, next
			}
			return s.version != e.CAS, s
		}
		return false, s
	},
	Equal:             func(a, b any) bool { return a.(register) == b.(register) },
	DescribeOperation: func(_, output any) string { return describe(output.(history.Event)) },
}

func describe(e history.Event) string {
	return fmt.Sprintf("#%d %s %s cas=%d v%d %q %s", e.ID, e.Kind, e.Key, e.CAS, e.Version, e.Value, e.Outcome)
}

func read(e history.Event) bool {
	return e.Kind == history.Reveal || e.Kind == history.Inject || e.Kind == history.UseOf
}

// Linearizable checks that the reads and writes of each key are linearizable. Each value delivered
// to a starting job counts as one read. A check that exceeds the time limit counts as a violation.
// Linearizable also returns the number of calls checked.
func Linearizable(events []history.Event, limit time.Duration) (checked int, violations []string) {
	byKey := map[string][]porcupine.Operation{}
	for _, e := range startReads(events) {
		switch {
		case e.Kind != history.Put && e.Kind != history.CAS && !read(e):
			continue
		case read(e) && e.Outcome != history.OK:
			continue // a failed read proves nothing
		case !read(e) && e.Outcome == history.No && e.Reason != "CONFLICT":
			continue // the call had no effect
		case e.Kind == history.Put && e.Outcome == history.No:
			continue
		}
		end := int64(e.Return)
		if e.Outcome == history.Unknown {
			end = math.MaxInt64 // the write may take effect at any later time
		}
		byKey[e.Key] = append(byKey[e.Key], porcupine.Operation{
			Input: nil, Output: e, Call: int64(e.Call), Return: end,
		})
		checked++
	}

	deadline := time.Now().Add(limit)
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		switch porcupine.CheckOperationsTimeout(model, byKey[key], max(time.Until(deadline), time.Millisecond)) {
		case porcupine.Illegal:
			violations = append(violations, fmt.Sprintf("linearizability: the history of %s has no order (%d calls)",
				key, len(byKey[key])))
		case porcupine.Unknown:
			violations = append(violations, fmt.Sprintf("linearizability: %s could not be decided within %v (%d calls)",
				key, limit, len(byKey[key])))
		}
	}
	return checked, violations
}
