package policy_test

import (
	"testing"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
)

func TestReachAgreesWithEveryLogin(t *testing.T) {
	tests := []string{
		`principal.name == "ml/train"`, `principal.name == "ml/other"`, `context.granted`, `context.method == "jwt"`,
		`context.claims.hasTag("ref")`,
	}
	var conditions []string
	for _, a := range tests {
		for _, b := range tests {
			for _, op := range []string{" && ", " || ", " && !", " || !"} {
				if a != b {
					conditions = append(conditions, "when {"+a+op+"("+b+")}", "unless {"+a+op+"("+b+")}")
				}
			}
		}
	}
	for _, condition := range conditions {
		for effect, granted := range map[string]bool{"permit": false, "forbid": true} {
			set, err := policy.Compile([]policy.Source{
				{Name: "p", Text: effect + "(principal, action, resource) " + condition + ";"},
			})
			if err != nil {
				t.Fatal(err)
			}
			r := policy.Request{
				Principal: name.Principal{Kind: name.KindWorkload, Name: "ml/train"}, Action: policy.Inject,
				Resource: policy.Secret("ml", "db"), Granted: granted,
			}
			reach, allowed := set.Reach(r), 0
			for _, r.Method = range []string{"jwt", "secret-id"} {
				for _, r.Claims = range []map[string]string{nil, {"ref": "main"}} {
					if set.Decide(r).Allowed {
						allowed++
					}
				}
			}
			certain := reach.Possible() && len(reach.MaybePermits)+len(reach.MaybeForbids) == 0
			if reach.Possible() != (allowed > 0) || certain != (allowed == 4) {
				t.Errorf("%s %s allows %d of 4 logins: %+v", effect, condition, allowed, reach)
			}
		}
	}
}
