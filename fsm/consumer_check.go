package fsm

import (
	"slices"
	"strings"
)

// checkConsumers checks that consumers are counted, and that the markers lead to all of them.
func (v *verifier) checkConsumers() {
	counts := map[string]uint32{}
	uses := 0
	for name, o := range v.objects {
		switch o := o.(type) {
		case *consumer:
			counts[keyConsumers]++
			counts[objConsumerCount(o.Principal)]++
			if name != o.name() || len(o.Uses) == 0 || !slices.IsSortedFunc(o.Uses, compareUses) {
				v.reportf("consumer %q is out of place", name)
			}
			for i := range o.Uses {
				uses++
				if v.objects[objUsing(&o.Uses[i], o)] == nil {
					v.reportf("nothing leads to consumer %q of %s/%s", name, o.Uses[i].Vault, o.Uses[i].Path)
				}
			}
		case *marker:
			if strings.HasPrefix(name, prefixUsing) {
				uses--
			}
		}
	}
	if uses != 0 {
		v.reportf("%d uses without a consumer", -uses)
	}
	for name, o := range v.objects {
		if c, ok := o.(*consumerCount); ok {
			if c.Count != counts[name] {
				v.reportf("%q: %d are counted, %d are there", name, c.Count, counts[name])
			}
			delete(counts, name)
		}
	}
	for name := range counts {
		v.reportf("%q is not counted", name)
	}
}
