package policy

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/api/name"
)

func TestPathsOfOtherVaultsHideNoPermission(t *testing.T) {
	const permit = `permit(principal, action == Hizo::Action::"versions", resource `
	paths := `"first"`
	for i := range maxExamples {
		paths += fmt.Sprintf(`, "p%d"`, i)
	}
	set, err := Compile([]Source{
		{Name: "a", Text: permit + `in Hizo::Vault::"a") when { [` + paths + `].contains(resource.path) };`},
		{Name: "b", Text: permit + `== Hizo::Secret::"b/db");`},
	})
	if err != nil {
		t.Fatal(err)
	}
	for vault, want := range map[string]bool{"a": true, "b": true, "c": false} {
		if got := set.AllowsSomeSecret(Request{
			Principal: name.Principal{Kind: name.KindWorkload, Name: "ml/w"}, Action: Versions,
		}, vault); got != want {
			t.Errorf("a right in %s: %t", vault, got)
		}
	}
}
