package check

import (
	"fmt"

	"github.com/hizo/hizo/cluster/audit"
)

// steps describes the state machine of a rotation. It maps an audit action to the rotation's states
// before and after that action.
var steps = map[string][2]string{
	"rotation.stage":   {"", "begun"},
	"rotation.promote": {"begun", "promoted"},
	"rotation.retire":  {"promoted", ""},
	"rotation.abandon": {"begun", ""}, // a rotation is never abandoned once it is promoted
}

// Rotations checks all rotations in an export of the audit log. Rotations of one secret must not
// overlap, and each must finish or be abandoned exactly once. It also returns the number of
// rotations that finished with a new value.
func Rotations(export []byte) (finished int, violations []string) {
	leaves, err := exportedLeaves(export)
	if err != nil {
		return 0, []string{fmt.Sprintf("rotation: %v", err)}
	}
	return checkRotations(leaves)
}

func checkRotations(leaves [][]byte) (finished int, violations []string) {
	at := map[string]string{} // state of the rotation, by secret
	for seq, leaf := range leaves {
		r, err := audit.ParseLeaf(leaf)
		step, known := steps[r.Action]
		if err != nil || !known || !done(r) {
			continue
		}
		if at[r.Resource] != step[0] {
			violations = append(violations, fmt.Sprintf("rotation: record %d says %s of %s, and its attempt was %q",
				seq, r.Action, r.Resource, at[r.Resource]))
		}
		at[r.Resource] = step[1]
		if r.Action == "rotation.retire" {
			finished++
		}
	}
	return finished, violations
}
