package fsm

import "strings"

// checkRotations checks that each attempt agrees with the head of its secret.
func (v *verifier) checkRotations() {
	for name, o := range v.objects {
		r, ok := o.(*Rotation)
		if !ok {
			continue
		}
		if name != ObjRotation(r.Vault, r.Path) || v.objects[ObjVault(r.Vault)] == nil {
			v.reportf("rotation %q is misplaced", name)
		}
		a := r.Attempt
		if !r.inProgress() {
			if a != (RotationAttempt{}) {
				v.reportf("rotation %q has no attempt, and still data of one: %+v", name, a)
			}
			continue
		}
		head := find[Secret](v, ObjSecret(r.Vault, r.Path))
		if head == nil || a.ID == [16]byte{} {
			v.reportf("rotation %q: its attempt has no secret or no id", name)
			continue
		}
		switch a.State {
		case RotationStaged, RotationApplied, RotationVerified, RotationGivingUp:
			if head.Pending != a.Version || head.Current != a.Old {
				v.reportf("rotation %q in state %d: version %d is pending, %d current, the attempt is from %d to %d",
					name, a.State, head.Pending, head.Current, a.Old, a.Version)
			}
		case RotationPromoted, RotationRetiring:
			if head.Pending != 0 || head.Current != a.Version || head.Previous != a.Old {
				v.reportf("rotation %q in state %d: version %d is current, the attempt is from %d to %d",
					name, a.State, head.Current, a.Old, a.Version)
			}
		default:
			v.reportf("rotation %q is in state %d", name, a.State)
		}
	}
	for name, o := range v.objects {
		if ended, ok := o.(*RotationRecord); ok {
			owner := strings.TrimPrefix(name[:len(name)-5], "rotated/")
			r := find[Rotation](v, "rotation/"+owner)
			// The oldest record is removed when an attempt ends, not when it begins.
			if r == nil || ended.Number > r.Number || r.Number-ended.Number > MaxRotationRecords ||
				r.Number-ended.Number == MaxRotationRecords && !r.inProgress() {
				v.reportf("record %d of the rotation of %q is out of place", ended.Number, owner)
			}
		}
	}
}
