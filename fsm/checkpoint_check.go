package fsm

import "strings"

// checkSigners checks that the newest set of signers is the approved members.
func (v *verifier) checkSigners() {
	var newest string
	for name := range v.objects {
		if strings.HasPrefix(name, prefixSigners) {
			newest = max(newest, name)
		}
	}
	set, _ := v.objects[newest].(*signerSet)
	want := make(map[string]string)
	for name, o := range v.objects {
		if m, ok := o.(*Member); ok && m.Approved {
			want[name] = string(m.Key)
		}
	}
	if set == nil {
		set = new(signerSet)
	}
	if len(set.Signers) != len(want) {
		v.reportf("%d members may sign checkpoints, %d are approved", len(set.Signers), len(want))
	}
	for _, node := range set.Signers {
		if want[ObjMember(node.ID)] != string(node.Key) {
			v.reportf("%s may sign checkpoints and is not an approved member", node.ID)
		}
	}
}
