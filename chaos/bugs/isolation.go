package main

func init() { table = append(table, isolationRules...) }

// isolationRules remove the six rules that keep vaults apart, one at a time.
var isolationRules = []bug{
	{
		name: "vault-rule-1", promise: "11: a role counts only in its vault",
		edits: []edit{{"api/gate/vault.go", "case t.Resource.IsAnyVault():", "case true:"}},
		test:  []string{"./api/isolation", "-run", "^TestEveryMethod$"}, says: `leak: `,
	},
	{
		name: "vault-rule-2", promise: "11: only the bindings of the named vault count for a login",
		edits: []edit{{"api/auth/federation/federation.go", "range t.byVault[vault] {", `range t.byVault[""] {`}},
		test:  []string{"./api/isolation", "-run", "^TestPath05"}, says: `escalation: `,
	},
	{
		name: "vault-rule-3", promise: "11: only a share crosses vaults",
		edits: []edit{{"api/gate/vault.go", "q.Foreign, err = a.isForeign(", "_, err = a.isForeign("}},
		test:  []string{"./api/isolation", "-run", "^TestPath06"}, says: `escalation: `,
	},
	{
		name: "vault-rule-4", promise: "11: an admin secret is in the vault of its rotation or lease role",
		edits: []edit{{"api/internal/grant/rotation.go", "err == nil && r.Vault != vault {", "false {"}},
		test:  []string{"./api", "-run", "^TestPath10"}, says: `FAIL: TestPath10`,
	},
	{
		name: "vault-rule-5", promise: "11: lists are built from the caller's vaults",
		edits: []edit{{"api/gate/vault.go", "} else if all {", "} else if all || true {"}},
		test:  []string{"./api/isolation", "-run", "^TestNonInterference$"}, says: `interference: `,
	},
	{
		name: "vault-rule-6", promise: "11: a delegated vault reaches only its allowlist",
		edits: []edit{{"api/internal/grant/rotation.go", "if err != nil || !delegated {", "if err != nil || !delegated || true {"}},
		test:  []string{"./api/isolation", "-run", "^TestEveryMethod$"}, says: `leak: .* has reached b's server`,
	},
}
