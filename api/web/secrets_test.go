package web

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

var secretsRoutes = map[string][]routeCase{
	"GET /secrets":                 {{scopeSelf, ""}, {scopeSelf, "vault=@&sort=-age&filter=no-rotation"}},
	"DIALOG new-secret":            {{scopeSelf, "vault=@"}},
	"DIALOG import":                {{scopeSelf, "vault=@"}},
	"POST /secrets/create":         {{scopeVault, "vault=@&path=created&field=f&value=v&owner=me"}},
	"POST /secrets/import/preview": {{scopeVault, "vault=@&path=db&file=A%3Db&grant=on&pipeline=train"}},
	"POST /secrets/import":         {{scopeVault, "vault=@&path=imported&file=A%3Db&grant=on"}},
}

var secretsPages = []pageCase{
	{"lena", "/secrets", []string{"name=a/db", "Paused", "Manual", "Consumers", "New secret", "Rotate now"}},
	{"lena", "/secrets?vault=a&filter=no-rotation", []string{"name=a/key", "!name=a/db"}},
	{"lena", "/secrets?vault=a&q=nothing", []string{"Nothing matches"}},
	{"lena", "/secrets?vault=b", []string{"No secrets that you can list", "!New secret"}},
	{"lena", "/secrets?dialog=import", []string{"<option selected>a<", "Grant the fields", "!<option>b<"}},
	{"will", "/secrets", []string{"name=a/db", "New secret", "Edit details", "!Paused", "!Consumers", "!Rotate now"}},
	{"will", "/secrets?dialog=import", []string{"Review import", "!Grant the fields"}},
	{"olga", "/secrets", []string{"No secrets that you can list", "!a/db", "!New secret"}},
	{"olga", "/secrets?dialog=new-secret", []string{"requires the role Writer"}},
	{"audrey", "/secrets", []string{"name=a/db", "Paused", "!New secret", "!Actions for"}},
	{"audrey", "/secrets?vault=b", []string{"No secrets yet", "!Create a secret"}},
}

// secretsFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var secretsFields = pasteRules{
	valid: map[string]string{"/secrets/create expires": "2030-01-01", "/secrets/import file": "A=b"},
}

func (s *site) wantFields(vault, path string, want map[string]string) {
	s.T.Helper()
	got := map[string]string{}
	for field, value := range ok(s.Engineer.Secrets().Reveal(s.T.Context(),
		&hizov1.RevealRequest{Vault: vault, Path: path, Reason: "test"})).GetFields() {
		got[field] = string(value)
	}
	if !maps.Equal(got, want) {
		s.T.Errorf("%s/%s has %q, want %q", vault, path, got, want)
	}
}

func TestCreateSecret(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	will := s.logIn("will").enroll()
	for form, field := range map[string]string{
		"path=key&field=f&value=v":                                   "path",
		"path=a//b&field=f&value=v":                                  "path",
		"path=new&field=&value=":                                     "field",
		"path=new&field=f&value=v&field=f&value=w":                   "field#1",
		"path=new&field=can+ary&value=v":                             "field#0",
		"path=new&field=f&value=v&field=g&value=":                    "value#1",
		"path=new&field=f&value=v&expires=canary":                    "expires#0",
		"path=new&field=f&value=v&owner=" + strings.Repeat("x", 129): "owner",
	} {
		got := will.submit("/secrets/create", "vault=a&"+form)
		if got.Field != field || strings.Contains(got.Problem, "ary") {
			t.Errorf("%s: got %+v, want an error at %s", form, got, field)
		}
	}

	form := "vault=a&path=new&description=Tracking&field=user&value=u&expires=&field=&value=&expires=" +
		"&field=token&value=canary%0A&expires=2020-01-02"
	if got := will.submit("/secrets/create", form); !strings.Contains(string(got.Tree), "white space") ||
		strings.Contains(string(got.Tree), "canary") {
		t.Fatalf("no question about white space: %+v", got)
	}
	if got := will.submit("/secrets/create", form+"&answer.space.token=trim"); got.Go != "/secret?name=a/new" {
		t.Fatalf("%+v", got)
	}
	s.wantFields("a", "new", map[string]string{"user": "u", "token": "canary"})
	page := will.view("/secrets?filter=expiring")
	for _, text := range []string{"Tracking", "Expired", ">token<"} {
		if !strings.Contains(page, text) {
			t.Errorf("the list lacks %s", text)
		}
	}
}

func TestImport(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	lena := s.logIn("lena").enroll()
	form := func(file string) string { return "vault=a&path=app&grant=on&file=" + url.QueryEscape(file) }
	preview := func(form string, texts ...string) {
		t.Helper()
		got := fmt.Sprintf("%+v", lena.submit("/secrets/import/preview", form))
		for _, text := range append(texts, "!canary") {
			if rest, absent := strings.CutPrefix(text, "!"); strings.Contains(got, rest) == absent {
				t.Errorf("want %s in %s", text, got)
			}
		}
	}
	preview(form("A=1\nB=\"canary"), "Line 2: a quote is not closed", "Field:file")
	preview(form("KEY=abc\ncanaryXyz12345=="), "Line 2: this looks like the end of a value")
	preview(form("KEY=abc\ncanaryXyz123456="), "Line 2: this looks like the end of a value")
	preview(form("A=op://canary/x/y"), "A holds a 1Password reference")

	s.User("rita")
	for _, path := range []string{"/secrets/import/preview", "/secrets/import"} {
		if got := s.logIn("rita").submit(path, form(`A="`)); got.Reason != hizov1.ReasonPermissionDenied {
			t.Errorf("%s has parsed the file of a user without a role: %+v", path, got)
		}
	}

	first := form("API_TOKEN=canary-1\ncanary\nLD_PRELOAD=x\nDIR=${PATH}\nOLD=' canary'\n")
	preview(first, "New secret", "Line 2: the line has no", "controls which code runs", "white space", "is created")
	if got := lena.submit("/secrets/import", first); got.Message != "Imported 4 fields into `a/app`." {
		t.Fatalf("%+v", got)
	}
	// DIR shows that the server's environment is not expanded.
	s.wantFields("a", "app", map[string]string{"API_TOKEN": "canary-1", "LD_PRELOAD": "x", "DIR": "", "OLD": " canary"})
	pipeline := ok(s.Engineer.Pipelines().GetPipeline(t.Context(), &hizov1.GetPipelineRequest{Vault: "a", Name: "app"}))
	if v := pipeline.GetVariables(); len(v) != 1 || v[0].GetReference() != "hizo://a/app#*" {
		t.Errorf("the pipeline has %v", v)
	}

	second := form("API_TOKN=canary-2\nDIR=d") + "&replace=on&pipeline=train"
	preview(second, "Overwrite", "Remove", "check the spelling", "1 identity", "!is created")
	if got := lena.submit("/secrets/import", second+"&version=1"); !strings.Contains(got.Problem, "Who can run") {
		t.Errorf("an import that has not seen who runs the pipeline: %+v", got)
	}
	second += "&runner=workload/a/job"
	if got := lena.submit("/secrets/import", second+"&version=0"); !strings.Contains(got.Problem, "has changed") {
		t.Errorf("an import that has not seen the current version: %+v", got)
	}
	if got := lena.submit("/secrets/import", second+"&version=1"); got.Problem != "" {
		t.Fatalf("%+v", got)
	}
	s.wantFields("a", "app", map[string]string{"API_TOKN": "canary-2", "DIR": "d"})

	ok(s.Engineer.Secrets().Delete(t.Context(), &hizov1.ChangeVersionsRequest{Vault: "a", Path: "app"}))
	if got := lena.submit("/secrets/import", form("B=c")+"&version=2"); got.Problem != "" {
		t.Fatalf("an import into a deleted secret: %+v", got)
	}
	s.wantFields("a", "app", map[string]string{"B": "c"})

	// Comparing the spelling of all pairs of many names would take too long.
	var many strings.Builder
	for i := range 101 {
		fmt.Fprintf(&many, "NAME_%d=x\n", i)
	}
	if got := lena.submit("/secrets/import", form(many.String())+"&version=3"); got.Problem != "" {
		t.Fatalf("%+v", got)
	}
	preview(form(strings.ReplaceAll(many.String(), "NAME", "NAMES")), "NAMES_100", "!check the spelling")
}

func TestFindSecrets(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	for _, path := range []string{"ci", "ci-other", "ci/token"} {
		s.Put("a", path, "f", "v")
	}
	ok(s.Engineer.Secrets().PutMetadata(t.Context(),
		&hizov1.PutMetadataRequest{Vault: "a", Path: "key", ExpiresUnix: map[string]int64{"password": 1}}))
	type request = hizov1.FindSecretsRequest
	describe := func(found *hizov1.FindSecretsResponse) (text string) {
		for _, item := range found.GetItems() {
			text += item.GetPath() + " "
		}
		return fmt.Sprint(text, found.GetCounts(), found.GetPartial())
	}
	const counts = "map[all:5 expiring:1 no-rotation:4] false"
	for want, req := range map[string]*request{
		"ci map[all:2 no-rotation:2] true":        {Limit: 1},
		"ci " + counts:                            {Limit: 1, CountLimit: 5},
		"ci/token db " + counts:                   {Limit: 2, Offset: 2},
		"key " + counts:                           {Limit: 2, Offset: 50},
		"key db " + counts:                        {Limit: 2, Descending: true},
		"key ci " + counts:                        {Limit: 2, Sort: "expires"},
		"db ci " + counts:                         {Limit: 2, Sort: "rotation"},
		"ci ci-other ci/token key " + counts:      {Filter: "no-rotation"},
		"ci/token map[all:1 no-rotation:1] false": {Text: "TOK a/"},
		"map[] false":                             {Vault: "b"},
	} {
		if got := describe(ok(s.Engineer.Overview().FindSecrets(t.Context(), req))); got != want {
			t.Errorf("%v: got %q, want %q", req, got, want)
		}
	}

	writer := s.User("wanda")
	ok(s.Engineer.Identities().GrantRole(t.Context(),
		&hizov1.RoleRequest{Role: "Writer", Name: "wanda", Vault: "a", Path: "ci"}))
	found := ok(writer.Overview().FindSecrets(t.Context(), &request{}))
	if got := describe(found); got != "ci ci/token map[all:2] false" {
		t.Fatalf("a Writer of a path gets %q", got)
	}
	if item := found.GetItems()[0]; item.GetFields() != 1 || item.Rotation != nil || item.Consumers != nil {
		t.Errorf("a Writer gets %v", item)
	}
}

// BenchmarkSecretsTable compares the first page of the table with a page of 100 names, among 20,000
// secrets. A write precedes each request.
func BenchmarkSecretsTable(b *testing.B) {
	const secrets, writers = 20_000, 100
	s := startSite(b, nil)
	s.Vault("ml")
	var writing sync.WaitGroup
	for first := range writers {
		writing.Go(func() {
			for i := first; i < secrets; i += writers {
				s.Put("ml", fmt.Sprint("s", i), "password", "x")
			}
		})
	}
	writing.Wait()
	s.h.Templates(fstest.MapFS{"names.html": {Data: []byte(`{{define "test-names"}}{{range .Items}}` +
		`<li><span>{{.Kind}}</span> <a href="{{url "/secret" "name" .Name}}">{{.Name}}</a></li>{{end}}{{end}}`)}}, nil)
	s.h.Screen("/names", frame.Screen{Template: "test-names", Load: func(r *frame.Request) (frame.Page, error) {
		found, err := hizov1.NewOverviewServiceClient(r.Conn).Find(r.Ctx, &hizov1.FindRequest{Kind: "secret"})
		return frame.Page{Data: found}, err
	}})
	bob, times := s.logIn("bob"), map[string][]time.Duration{}
	for b.Loop() {
		for _, path := range []string{"/names", "/secrets"} {
			s.Put("ml", "s9999", "password", "y")
			begin := time.Now()
			if page := bob.view(path); !strings.Contains(page, "name=ml/s10") {
				b.Fatalf("%s: %.300s", path, page)
			}
			times[path] = append(times[path], time.Since(begin))
		}
	}
	median := func(path string) float64 {
		return slices.Sorted(slices.Values(times[path]))[len(times[path])/2].Seconds()
	}
	b.ReportMetric(1000*median("/names"), "names-ms")
	b.ReportMetric(1000*median("/secrets"), "table-ms")
	b.ReportMetric(median("/secrets")/median("/names"), "ratio")
}
