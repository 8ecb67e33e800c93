package check

import (
	"fmt"

	"github.com/hizo/hizo/cluster/audit"
)

// steps has the allowed steps of a rotation. The key is the action of the audit record, the value the state before and after it.
var steps = map[string][2]string{
	"rotation.stage":   {"", "begun"},
	"rotation.promote": {"begun", "promoted"},
	"rotation.retire":  {"promoted", ""},
	"rotation.give-up": {"begun", ""}, // a rotation is never given up after the promotion
}

// Rotations checks all rotations in an export of the audit log. Rotations of one secret must not overlap, and each must end exactly
// once. finished is the number of rotations that ended with a new value.
func Rotations(export []byte) (finished int, violations []string) {
	leaves, err := exported(export)
	if err != nil {
		return 0, []string{fmt.Sprintf("rotation: %v", err)}
	}
	return rotations(leaves)
}

func rotations(leaves [][]byte) (finished int, violations []string) {
	at := map[string]string{} // state of the rotation, by secret
	for seq, leaf := range leaves {
		r, err := audit.ParseLeaf(leaf)
		step, known := steps[r.Action]
		if err != nil || !known || !done(r) {
			continue
		}
		if at[r.Resource] != step[0] {
			violations = append(violations, fmt.Sprintf("rotation: record %d says %s of %s, and its attempt was %q", seq, r.Action, r.Resource, at[r.Resource]))
		}
		at[r.Resource] = step[1]
		if r.Action == "rotation.retire" {
			finished++
		}
	}
	return finished, violations
}
