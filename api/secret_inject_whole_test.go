package api_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
)

func testWholeSecretsHaveGrantedFieldsOnly(t *testing.T, p *pipelines) {
	for range 3 {
		p.fields("whole", "a", "b", "c")
	}
	p.fields("whole/below", "a")
	pinned := name.Reference{Resource: name.Resource{Vault: "ml", Path: "whole"}, Field: "b", Version: 1}
	p.mustSet("train", "A=hizo://ml/whole#a", "B="+pinned.String())
	for _, c := range []struct {
		who     *apitest.Session
		path    string
		version uint32
		fields  string // expected fields; empty if the request is denied
	}{
		{p.train, "whole", 0, "a"}, {p.train, "whole", 3, "a"}, {p.train, "whole", 1, "b"}, {p.train, "whole", 2, ""},
		{p.train, "whole", 4, ""},
		{p.train, "whole/below", 0, ""}, {p.train, "absent", 0, ""}, {p.owner, "whole", 0, ""},
		{p.Engineer, "whole", 0, ""},
	} {
		got, err := inject.FetchWhole(t.Context(), c.who.Secrets(), inject.WholeRequest{
			Secret: name.Resource{Vault: "ml", Path: c.path}, Version: c.version,
		})
		fields := strings.Join(slices.Sorted(maps.Keys(got.GetFields())), " ")
		if fields != c.fields || c.fields == "" && apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s, %s version %d: got %q, %v; want %q", c.who.Principal, c.path, c.version, fields,
				err, c.fields)
		}
		if r := p.newest(c.who.Principal, 1)[0]; c.fields != "" && r.GetDetail() != "field "+c.fields {
			t.Errorf("on record: %v", r)
		}
	}
	describe := &hizov1.InjectRequest_Whole{Vault: "ml", Path: "whole/below", Describe: true}
	p.fails(errorOf(p.train.Secrets().Inject(t.Context(), &hizov1.InjectRequest{Whole: describe})), "permission denied")
}
