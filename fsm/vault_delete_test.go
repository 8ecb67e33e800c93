package fsm_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// keysNaming returns the keys of the objects whose key or value contains the text. It ignores the
// history: audit records, events and the results of requests.
func (w *fixture) keysNaming(text string) (keys []string) {
	w.t.Helper()
	if err := w.s.Replicated(func(key, value []byte) error {
		kind, _, _ := strings.Cut(string(key), "/")
		if fsm.IsStoredKind(kind) && kind != "event" && kind != "request" &&
			strings.Contains(string(key)+string(value), text) {
			keys = append(keys, string(key))
		}
		return nil
	}); err != nil {
		w.t.Fatal(err)
	}
	return keys
}

func TestDeletedVaultLeavesOnlyItsName(t *testing.T) {
	const v, workload = "former", "workload/former/w"
	w := newFixture(t)
	w.want(fsm.CodeNotFound, w.do(&fsm.VaultDelete{Vault: v}))
	key := w.Vault(v).Body.(*fsm.VaultCreate).Key
	key.Generation = 2
	share := func(vault, with string) fsm.Command {
		return w.do(&fsm.Share{ShareName: fsm.ShareName{Vault: vault, With: with, Kind: fsm.ShareVault}})
	}
	role := func(role, principal, vault string) fsm.Command {
		return w.do(&fsm.RoleBinding{Role: role, Principal: principal, Vault: vault})
	}
	use := func(v string) {
		w.ok(w.Vault(v), w.Put(v, "db", 1), w.do(&fsm.Delegation{Vault: v, Quota: 10, Allow: []string{"db:5432"}}),
			w.do(&fsm.WorkloadPut{Workload: fsm.Workload{Name: v + "/w"}}),
			w.do(&fsm.PipelinePut{Pipeline: fsmtest.Pipeline(v, "p"), Create: true}),
			w.do(&fsm.PipelineUsersSet{Users: []fsm.PipelineUser{{Vault: v, Pipeline: "p", Principal: "group/g"}}}),
			w.do(&fsm.MetadataPut{Vault: v, Path: "no-secret"}),
			w.do(&fsm.KeySchedule{Name: "vault/" + v, Every: 1, Next: 1}),
			role(fsm.RoleSecurityEngineer, "user/alice", v), role("Writer", "group/g", v),
			role("Writer", "workload/"+v+"/w", v), role("Writer", "workload/"+v+"/w", "ml"),
			role("Auditor", "workload/"+v+"/w", ""), share(v, "ml"), share("ml", v))
	}
	use(v + "2") // its keys begin like those of the deleted vault
	neighbor := w.keysNaming(v)
	use(v)
	w.ok(w.do(&fsm.KeyAdd{Key: key}), w.login(workload, "job"))

	for _, step := range []struct {
		first  fsm.VaultContent
		remove fsm.Body
	}{
		{fsm.VaultContent{Kind: "pipeline", First: v + "/p", Count: 1}, &fsm.PipelineDelete{Vault: v, Name: "p"}},
		{
			fsm.VaultContent{Kind: "workload", First: v + "/w", Count: 1},
			&fsm.PrincipalDisable{Principal: workload, Disabled: true},
		},
		{fsm.VaultContent{Kind: "secret", First: v + "/db", Count: 1}, &fsm.SecretDelete{Vault: v, Path: "db"}},
		{fsm.VaultContent{Kind: "secret", First: v + "/db", Count: 1}, &fsm.SecretPurge{Vault: v, Path: "db"}},
	} {
		if got := w.s.VaultContents(v); len(got) == 0 || got[0] != step.first {
			t.Fatalf("contents: %+v, want %+v first", got, step.first)
		}
		if r := w.apply(w.do(&fsm.VaultDelete{Vault: v}))[0]; r.Code != fsm.CodeSuperseded {
			t.Fatalf("with %+v: %+v", step.first, r)
		}
		w.ok(w.do(step.remove))
	}
	if len(w.changes(w.do(&fsm.VaultDelete{Vault: v}), fsm.ObjVaultGrants("ml"))) == 0 {
		t.Error("requests that relied on the share of ml are not superseded")
	}
	if w.s.Index(fsm.ObjToken(fsmtest.HashOf("job"))) != 0 {
		t.Error("the workload's revoked token is valid again")
	}
	for range 12 * 26 { // until the token has expired
		w.Time += 5 * 60_000
		w.ok(w.Command("node/n1", "tick", "cluster", nil))
	}
	want := append(neighbor, "deletedvault/"+v, "generation/"+workload)
	slices.Sort(want)
	if got := w.keysNaming(v); !slices.Equal(got, want) {
		t.Errorf("the state has\n%q, want\n%q", got, want)
	}

	w.want(fsm.CodeExists, w.Vault(v))
	for _, c := range []fsm.Command{
		w.do(&fsm.VaultDelete{Vault: v}), w.Put(v, "db", 1), role("Writer", "group/g", v), share("ml", v),
		w.do(&fsm.PrincipalDisable{Principal: workload}),
	} {
		w.want(fsm.CodeNotFound, c)
	}
}

// An object that an earlier command of the same entry has created also keeps its vault.
func TestVaultDeleteSeesItsOwnEntry(t *testing.T) {
	w := newFixture(t)
	w.ok(w.Vault("hr"))
	if r := w.apply(w.Put("hr", "db", 1), w.do(&fsm.VaultDelete{Vault: "hr"}))[1]; r.Code != fsm.CodeSuperseded {
		t.Errorf("%+v", r)
	}
}
