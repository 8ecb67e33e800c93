package web

import (
	"fmt"
	"testing"
)

var secretRoutes = map[string][]routeCase{}

var secretPages = []pageCase{}

// secretFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var secretFields = pasteRules{}

// A role in a vault needs a passkey for the same actions as a cluster-wide role.
func TestVaultRolesNeedPasskeys(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("audrey", "Auditor")
	for _, c := range []struct{ user, path, form, without, with string }{
		{"lena", "/secret/reveal", "name=a/db&field=password", "requires a passkey", "canary-value"},
		{"will", "/secret/set", "name=a/key&field=password&value=new", "requires a passkey", "Stored as version 2"},
		{"audrey", "/secret/reveal", "name=a/db&field=password", "permission denied", "permission denied"},
	} {
		m := s.logIn(c.user)
		contains(t, c.user+" without a passkey", fmt.Sprint(m.submit(c.path, c.form)), c.without)
		contains(t, c.user+" with a passkey", fmt.Sprint(m.enroll().submit(c.path, c.form)), c.with)
	}
}
