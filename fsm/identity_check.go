package fsm

import "strings"

// checkIdentities checks role bindings, and that credentials of disabled principals are dead.
func (v *verifier) checkIdentities() {
	holders, engineers, able := 0, 0, 0
	for name, o := range v.objects {
		set, ok := o.(*roleSet)
		if !ok {
			continue
		}
		if len(set.Bindings) == 0 {
			v.reportf("%q is empty", name)
		}
		for i, b := range set.Bindings {
			holders++
			if ObjRoles(b.Principal) != name || v.objects[objHolder(b.Role, b.Principal)] == nil ||
				v.objects[b.Principal] == nil || i > 0 && set.Bindings[i-1].Role >= b.Role {
				v.reportf("role binding %q of %q is out of place", b.Role, b.Principal)
			}
			if b.Role == RoleSecurityEngineer {
				engineers++
				if !v.disabled(b.Principal) {
					able++
				}
			}
		}
	}
	if engineers > 0 && able == 0 {
		v.reportf("no enabled SecurityEngineer is left")
	}
	for name, o := range v.objects {
		switch o := o.(type) {
		case *Origin:
			if v.objects[name[len(prefixOrigin):]] == nil {
				v.reportf("%q is about nothing", name)
			}
		case *marker:
			if strings.HasPrefix(name, prefixHolder) {
				holders--
			}
		case *storedToken:
			v.checkCredential(name, o, o.Token.Principal)
		case *Certificate:
			v.checkCredential(name, o, o.Principal)
		case *SecretID:
			v.checkCredential(name, o, ObjWorkload(o.Workload))
		}
	}
	if holders != 0 {
		v.reportf("%d holders without a role binding", -holders)
	}
}

func (v *verifier) checkCredential(name string, o object, principal string) {
	if alive(v, o) && v.disabled(principal) {
		v.reportf("%s is alive, and its principal %q is disabled", name, principal)
	}
	if live := indexOf(v.s, name) != 0; live != alive(v, o) {
		v.reportf("%s of %q: Index disagrees with the state", name, principal)
	}
}

func (v *verifier) disabled(name string) bool {
	switch o := v.objects[name].(type) {
	case *User:
		return o.Disabled
	case *Workload:
		return o.Disabled
	}
	return true
}
