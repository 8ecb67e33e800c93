package policy

import (
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// The table in docs/reference/roles.md must show what the built-in policies decide.
func TestReference(t *testing.T) {
	builtIn, permissive := compile(t), compile(t, Source{"widest", widest})
	cell := func(r Request) string {
		own, granted := r, r
		own.Resource, granted.Granted = Identity(r.Principal), true
		if builtIn.Decide(r).Allowed {
			return "yes"
		}
		var conditions []string
		if builtIn.Decide(own).Allowed {
			conditions = append(conditions, "own")
		}
		if builtIn.Decide(granted).Allowed {
			conditions = append(conditions, "grant")
		}
		if permissive.Decide(r).Allowed {
			conditions = append(conditions, "policy")
		}
		return strings.Join(conditions, ", ")
	}

	// Actions share a row if they have the same prefix and the same permissions.
	type row struct{ prefix, cells string }
	var rows []row
	actions := map[row][]string{}
	for _, action := range Actions() {
		var key row
		if prefix, _, ok := strings.Cut(string(action), "."); ok {
			key.prefix = prefix
		}
		r := Request{Principal: alice, Action: action, Resource: resourceOf(action)}
		for _, role := range append(Roles(), "") {
			r.Roles = []string{role}
			key.cells += cell(r) + "|"
		}
		r.Principal, r.Roles = train, nil
		key.cells += cell(r) + "|"
		if actions[key] == nil {
			rows = append(rows, key)
		}
		actions[key] = append(actions[key], "`"+string(action)+"`")
	}
	slices.SortStableFunc(rows, func(a, b row) int { return strings.Compare(a.prefix, b.prefix) })

	table := "\n|Actions|" + strings.Join(Roles(), "|") + "|No role|Workload|\n" +
		strings.Repeat("|---", len(Roles())+3) + "|\n"
	for _, key := range rows {
		table += "|" + strings.Join(actions[key], ", ") + "|" + key.cells + "\n"
	}
	testenv.CheckPage(t, "../../docs/reference/roles.md", table, *update)
}
