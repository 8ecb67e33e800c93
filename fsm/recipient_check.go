package fsm

import "strings"

// checkRecipients checks that the lists belong to a secret, keep their bound, and have each version on
// its side of the promotion.
func (v *verifier) checkRecipients() {
	for name, o := range v.objects {
		r, ok := o.(*Recipients)
		if !ok {
			continue
		}
		if head := find[Secret](v, "secret/"+strings.TrimPrefix(name, "recipients/")); head == nil || r.Promoted > head.Current {
			v.reportf("%q has no secret that has reached version %d", name, r.Promoted)
		}
		for old, l := range map[bool]RecipientList{false: r.Current, true: r.Old} {
			for i, e := range l.Entries {
				if i >= MaxRecipients+2 || e.Count == 0 || e.First > e.Last || (e.Version < r.Promoted) != old {
					v.reportf("%q: entry %d is out of place: %+v", name, i, e)
				}
			}
		}
	}
}
