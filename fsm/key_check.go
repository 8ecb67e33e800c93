package fsm

import "strings"

// checkKeys checks that all data keys are counted and can be unwrapped, and that the newest generations
// are there.
func (v *verifier) checkKeys() {
	live := make(map[string]uint64)
	for name, o := range v.objects {
		if data, ok := o.(*EncryptedValue); ok {
			vault, _, _ := strings.Cut(strings.TrimPrefix(name, prefixData), "/")
			live[objKeyGen(vaultPurpose(vault), data.Generation)]++
		}
	}
	for name, o := range v.objects {
		if key, ok := o.(*WrappedKey); ok && key.Live != live[name] {
			v.reportf("key %q generation %d wraps %d data keys, not %d", key.Purpose, key.Generation, live[name], key.Live)
		} else if ok {
			delete(live, name)
		}
	}
	for name := range live {
		v.reportf("data keys are under %q, which is missing", name)
	}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *keyHead:
			if find[WrappedKey](v, objKeyGen(o.Purpose, o.Current)) == nil || name != ObjKey(o.Purpose) {
				v.reportf("key %q: generation %d is missing", name, o.Current)
			}
		case *WrappedKey:
			head := find[keyHead](v, ObjKey(o.Purpose))
			if head == nil || o.Generation > head.Current || o.Wraps > MaxWraps {
				v.reportf("key %q generation %d is out of place", o.Purpose, o.Generation)
			}
		case *Vault:
			head := find[keyHead](v, ObjKey(vaultPurpose(o.Name)))
			if head == nil || head.Current != o.Generation {
				v.reportf("vault %q names generation %d of its key, which is not the newest", o.Name, o.Generation)
			}
		}
	}
}
