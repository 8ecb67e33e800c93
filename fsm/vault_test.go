package fsm_test

import (
	"fmt"
	"iter"
	"slices"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// changes applies the command, and returns those of the given objects that the command changed. The
// command must succeed.
func (w *fixture) changes(c fsm.Command, objects ...string) (changed []string) {
	w.t.Helper()
	before := w.reads(objects...)
	w.ok(c)
	for _, r := range before {
		if w.s.Index(r.Object) != r.Index {
			changed = append(changed, r.Object)
		}
	}
	return changed
}

func TestDelegation(t *testing.T) {
	w := newFixture(t)
	engineer := fsm.RoleBinding{Role: fsm.RoleSecurityEngineer, Principal: "user/alice", Vault: "ml"}
	w.want(fsm.CodeDenied, w.do(&engineer))
	w.want(fsm.CodeNotFound, w.do(&fsm.Delegation{Vault: "hr", Quota: 10}))
	w.want(fsm.CodeInvalid, w.do(&fsm.Delegation{Vault: "ml"}))
	w.want(fsm.CodeInvalid, w.do(&fsm.Delegation{Vault: "ml", Quota: 101}))
	w.want(fsm.CodeInvalid, w.do(&fsm.Delegation{Vault: "ml", Quota: 10, Allow: make([]string, fsm.MaxAllowed+1)}))
	w.ok(w.do(&fsm.Delegation{Vault: "ml", Quota: 10, Allow: []string{"db:5432"}}), w.do(&engineer))

	if len(w.changes(w.do(&fsm.Delegation{Vault: "ml", Quota: 100}), fsm.ObjDelegation("ml"))) == 0 {
		t.Error("a new delegation does not supersede requests that read the old one")
	}
	if d, ok := w.s.Delegation("ml"); !ok || d.Quota != 100 || len(d.Allow) != 0 {
		t.Errorf("the delegation was not replaced: %+v", d)
	}

	// Alice is the only cluster-wide SecurityEngineer, so that role cannot be revoked. Having the
	// role within one vault does not count toward the required minimum.
	w.want(fsm.CodeLastSecurityEngineer, w.do(&fsm.RoleRevoke{Role: engineer.Role, Principal: "user/alice"}))
	w.ok(w.do(&fsm.RoleRevoke{Role: engineer.Role, Principal: "user/alice", Vault: "ml"}))
	if n := w.s.SecurityEngineers(); n != 1 {
		t.Errorf("%d SecurityEngineers are left", n)
	}
}

func TestRolesInVaults(t *testing.T) {
	w := newFixture(t)
	w.ok(w.Vault("hr"), w.user("bob"))
	grant := func(principal, vault, path string) fsm.Command {
		return w.do(&fsm.RoleBinding{Role: "Writer", Principal: principal, Vault: vault, Path: path})
	}
	revoke := func(principal, vault, path string) fsm.Command {
		return w.do(&fsm.RoleRevoke{Role: "Writer", Principal: principal, Vault: vault, Path: path})
	}
	w.want(fsm.CodeNotFound, grant("user/nobody", "ml", ""))
	w.want(fsm.CodeNotFound, grant("user/bob", "missing", ""))
	w.want(fsm.CodeInvalid, grant("user/bob", "", "keys"))
	w.want(fsm.CodeInvalid, grant("group/vision", "", ""))
	w.want(fsm.CodeInvalid, grant("node/n1", "ml", ""))

	marks := []string{fsm.ObjVaultGrants("ml"), fsm.ObjVaultGrants("hr"), fsm.ObjRoles("user/bob")}
	for _, command := range []func(principal, vault, path string) fsm.Command{grant, revoke, grant} {
		if got := w.changes(command("user/bob", "ml", "keys"), marks...); !slices.Equal(got, marks[:1]) {
			t.Errorf("a role in ml changes %v", got)
		}
	}
	w.want(fsm.CodeExists, grant("user/bob", "ml", "keys"))
	w.want(fsm.CodeNotFound, revoke("user/bob", "ml", "other"))
	w.want(fsm.CodeNotFound, revoke("user/bob", "hr", "keys"))
	w.want(fsm.CodeNotFound, revoke("user/bob", "", "keys"))
	w.ok(grant("user/bob", "ml", ""), grant("user/bob", "hr", ""))
	if got := w.s.Roles("user/bob"); len(got) != 0 {
		t.Errorf("cluster-wide roles: %+v", got)
	}

	// The name of one group can be a prefix of another's.
	w.ok(grant("group/org", "hr", ""), grant("group/org/vision", "ml", ""))
	vaultsOf := func(principal string, want ...string) {
		t.Helper()
		if got := w.s.VaultsWithRoles(principal); !slices.Equal(got, want) {
			t.Errorf("%s has roles in %v, want %v", principal, got, want)
		}
	}
	vaultsOf("group/org", "hr")
	w.ok(revoke("user/bob", "ml", "keys"))
	vaultsOf("user/bob", "hr", "ml")
	w.ok(revoke("user/bob", "ml", ""))
	vaultsOf("user/bob", "hr")

	for i := range fsm.MaxVaultRoles {
		w.ok(grant("user/bob", "ml", fmt.Sprint("p", i)))
	}
	w.want(fsm.CodeLimit, grant("user/bob", "ml", "more"))
	if n := len(w.s.VaultRoles("ml", "user/bob")); n != fsm.MaxVaultRoles {
		t.Errorf("%d roles after a rejected grant", n)
	}
}

func TestShares(t *testing.T) {
	w := newFixture(t)
	w.ok(w.Vault("hr"), w.Vault("hr-eu"))
	for code, names := range map[fsm.Code][]fsm.ShareName{
		fsm.CodeInvalid: {
			{Vault: "ml", With: "ml", Kind: fsm.ShareVault},
			{Vault: "ml", With: "hr", Kind: fsm.ShareVault, Name: "db"},
			{Vault: "ml", With: "hr", Kind: fsm.ShareSecret},
			{Vault: "ml", With: "hr", Kind: "pipeline", Name: "train"},
			{Vault: "ml", With: "hr/secret", Kind: fsm.ShareSecret, Name: "db"},
		},
		fsm.CodeNotFound: {
			{Vault: "missing", With: "hr", Kind: fsm.ShareVault}, {Vault: "ml", With: "missing", Kind: fsm.ShareVault},
		},
	} {
		for _, n := range names {
			w.want(code, w.do(&fsm.Share{ShareName: n}))
			w.want(code, w.do(&fsm.ShareRemove{ShareName: n}))
		}
	}

	w.ok(w.do(&fsm.Share{ShareName: fsm.ShareName{Vault: "ml", With: "hr-eu", Kind: fsm.ShareVault}}))
	n := fsm.ShareName{Vault: "ml", With: "hr", Kind: fsm.ShareSecret, Name: "db/main"}
	marks := []string{fsm.ObjVaultGrants("ml"), fsm.ObjVaultGrants("hr")}
	for _, step := range []struct {
		body     fsm.Body
		repeated fsm.Code
		received []fsm.ShareName
	}{
		{&fsm.Share{ShareName: n}, fsm.CodeExists, []fsm.ShareName{n}},
		{&fsm.ShareRemove{ShareName: n}, fsm.CodeNotFound, nil},
	} {
		if got := w.changes(w.do(step.body), marks...); !slices.Equal(got, marks[:1]) {
			t.Errorf("%T changes %v", step.body, got)
		}
		w.want(step.repeated, w.do(step.body))
		_, exists := w.s.Share(n)
		if got := w.s.SharesReceived("hr"); !slices.Equal(got, step.received) || exists != (len(got) > 0) {
			t.Errorf("after %T, hr receives %v, and the share exists: %t", step.body, got, exists)
		}
	}
}

func TestWorkloadsAndBindingsBelongToAVault(t *testing.T) {
	w := newFixture(t)
	w.ok(w.Vault("hr"), w.workload("ml/train"), w.workload("hr/train"))
	w.ok(w.do(&fsm.IssuerPut{Issuer: fsmtest.Issuer("ci")}))
	w.want(fsm.CodeNotFound, w.workload("missing/train"))
	for _, name := range []string{"train", "ml/", "/train", "ml/a/b"} {
		w.want(fsm.CodeInvalid, w.workload(name))
		w.want(fsm.CodeInvalid, w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding(name, "ci", "ml/train")}))
	}
	w.want(fsm.CodeInvalid, w.do(&fsm.ClaimBindingPut{Binding: fsmtest.Binding("ml/main", "ci", "hr/train")}))
	w.want(fsm.CodeInvalid, w.pipeline(fsmtest.Pipeline("ml", "train", "hr/train"), true))
}

func cursorsOf[T any](list iter.Seq2[string, T]) (cursors []string) {
	for cursor := range list {
		cursors = append(cursors, cursor)
	}
	return cursors
}

// The pagination cursor comes from the client, so it can have any value. Whatever the cursor,
// listing one vault must never return objects of another vault.
func TestListsStayInTheirVault(t *testing.T) {
	w := newFixture(t)
	w.ok(w.Vault("hr"), w.Vault("ml-eu"), w.Vault("ml0"))
	all := []string{"hr/a", "ml-eu/a", "ml/a", "ml/b", "ml0/a"}
	for _, name := range all {
		w.ok(w.workload(name))
	}
	for vault, names := range map[string][]string{"": all, "ml": all[2:4], "ml-eu": all[1:2], "missing": nil} {
		for _, after := range append([]string{"", "a", "ml", "ml/", "ml/z", "ml0", "z", "\xff"}, all...) {
			want := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name <= after })
			if got := cursorsOf(w.s.WorkloadsAfter(vault, after)); !slices.Equal(got, want) {
				t.Errorf("vault %q after %q: %v, want %v", vault, after, got, want)
			}
		}
	}
}
