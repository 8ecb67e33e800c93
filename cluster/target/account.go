package target

import (
	"cmp"
	"crypto/subtle"
	"slices"
	"strings"
)

func intersect(a, b []string) bool {
	return slices.ContainsFunc(a, func(s string) bool { return s != "" && slices.Contains(b, s) })
}

// Changes reports whether this rotation would change the password of an administrator account on
// the same server. The `admin` argument holds that account's credentials. If the administrator
// account is itself rotated, `config` holds the options of its rotation.
func (a Attempt) Changes(admin Value, config map[string]string) bool {
	if holds(a.Old, admin) {
		return true
	}
	if a.Config["description"] != "" && a.Config["accounts"] == "" {
		return false // this attempt rotates API keys, which does not change any password
	}
	return AdminLogin(admin).IsSet() && intersect(accountNames(a.Old, a.Config), accountNames(admin, config))
}

// accountNames lists the accounts whose passwords a rotation sets.
func accountNames(v Value, config map[string]string) []string {
	present := cmp.Or(string(v[cmp.Or(config["username_field"], "username")].Reveal()), config["username"])
	return append(strings.Split(config["roles"]+","+config["users"]+","+config["accounts"], ","), present)
}

// holds reports whether `part` is non-empty and v contains every field of `part` with the same
// value.
func holds(v, part Value) bool {
	for name, b := range part {
		if subtle.ConstantTimeCompare(v[name].Reveal(), b.Reveal()) != 1 {
			return false
		}
	}
	return len(part) > 0
}
