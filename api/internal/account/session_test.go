package account

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
)

func TestRolesOfASessionAreBounded(t *testing.T) {
	var all []fsm.RoleBinding
	for i := range 100 {
		group := fmt.Sprint("group/", i)
		all = append(all, fsm.RoleBinding{Principal: group, Vault: "a", Role: "Writer", Path: fmt.Sprint(i)},
			fsm.RoleBinding{Principal: group, Vault: "a", Role: "PipelineOwner"})
	}
	got := limitRoles(append(all, fsm.RoleBinding{Vault: "a", Role: "Writer"},
		fsm.RoleBinding{Vault: "b", Role: "Writer", Path: "x"}))
	if want := fsm.MaxVaultRoles + 3; len(got) != want || got[want-1].Vault != "b" {
		t.Errorf("got %d roles, want %d: %v", len(got), want, got)
	}
}
