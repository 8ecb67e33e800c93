package web

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/fsm"
)

var overviewRoutes = map[string][]routeCase{
	"GET /{$}":    {{scopeSelf, ""}, {scopeSelf, "vault=@"}},
	"GET /search": {{scopeSelf, ""}, {scopeSelf, "q=@/db"}, {scopeSelf, "kind=pipeline&after=pipeline:@/a"}},
}

var overviewPages = []pageCase{
	{"lena", "/", []string{
		"1 vault, 2 secrets and 1 pipeline", "Rotation of a/db is paused", ">Resume<", "New secret",
		"Access in the last 24 hours", "3 of 4 steps done", "hizo run --pipeline a/train", "!View cluster", "!/audit",
	}},
	{"lena", "/?vault=b", []string{"You cannot see this vault", "!New secret", "!a/db", "!steps done"}},
	{"olga", "/", []string{"a/train", "PipelineOwner in a", "New pipeline", "!a/db", "!New secret", "!Accesses"}},
	{"will", "/", []string{"a/db", "Writer in a", "New secret", "!a/train", "!Accesses", "!is paused"}},
	{"audrey", "/", []string{
		"3 vaults", "View cluster", "View rotation", "Accesses", "role.grant", "!>Resume<", "!New secret", "!steps done",
	}},
	{"audrey", "/?vault=b", []string{"0 secrets and 0 pipelines", "!a/db", "!a/train", "!backup is overdue"}},
	{"lena", "/search?q=A/", []string{
		`"/secret?name=a/db"`, `"/pipeline?name=a/train"`, `"/workload?name=a/job"`, "!/user?", "!Policies<",
	}},
	{"olga", "/search", []string{"a/train", "!a/db", "!a/job"}},
	{"audrey", "/search?q=lena", []string{`"/user?name=lena"`}},
	{"audrey", "/search?q=-x&kind=policy", []string{"Nothing matches", "hizo search --kind policy -- -x"}},
}

// overviewFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var overviewFields = pasteRules{}

func wantOnOverview(t *testing.T, page string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if rest, absent := strings.CutPrefix(text, "!"); strings.Contains(page, rest) == absent {
			t.Errorf("want %s", text)
		}
	}
}

func TestStartPagesWithoutAVaultRole(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("oscar", "Operator")
	wantOnOverview(t, s.logIn("oscar").view("/"), "View cluster", "Leader", "A backup is overdue", "!a/db", "!Accesses")
	s.User("ruth")
	ruth := s.logIn("ruth")
	wantOnOverview(t, ruth.view("/"), "You have no role yet", "hizo role grant Writer user/ruth --vault VAULT", "!a/train")
	ok(s.Engineer.Pipelines().SetUsers(t.Context(),
		&hizov1.SetUsersRequest{Vault: "a", Name: "train", Users: []string{"ruth"}}))
	wantOnOverview(t, ruth.view("/"), "Your pipelines", "hizo run --pipeline a/train -- ", "!no role yet", "!a/db")

	store := s.Leader().Store()
	for record := range store.AuditRecords(0, store.AuditSize()) {
		if record.Decision != fsm.Allowed {
			t.Errorf("a start page sends a request that is rejected: %+v", record)
		}
	}
}

func TestChartShowsOnlyTheViewersVaults(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("audrey", "Auditor")
	s.Put("b", "db", "password", "canary-value")
	reveal := func(as *apitest.Session, vault string) {
		_, err := as.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: vault, Path: "db", Reason: "test"})
		if (err == nil) != (as == s.Engineer) {
			t.Fatalf("%s reveals %s/db: %v", as.Principal, vault, err)
		}
	}
	job := s.Workload("a/trainer", "")
	ok(s.Engineer.Pipelines().SetIdentities(t.Context(),
		&hizov1.SetIdentitiesRequest{Vault: "a", Name: "train", Add: []string{"trainer"}}))
	for range 3 {
		ok(inject.Fetch(t.Context(), job.Secrets(), inject.Request{Pipeline: true}))
	}
	ok(s.Login("lena").Secrets().Fields(t.Context(), &hizov1.FieldsRequest{ // shows no value
		Refs: []*hizov1.FieldsRequest_Ref{{Vault: "a", Path: "db"}, {Vault: "a", Path: "key"}}, Compare: true,
	}))
	reveal(s.Engineer, "a")
	reveal(s.Engineer, "b")
	reveal(job, "b")             // a denial of team a
	reveal(s.Login("will"), "a") // also
	reveal(s.Login("will"), "b") // a denial of neither team

	stat := regexp.MustCompile(`<b id="(\w+)"[^>]*><data value="(\d+)"`)
	for _, c := range [][3]string{
		{"lena", "/", " accesses=4 denials=2 reveals=1"},
		{"lena", "/?vault=b", ""},
		{"bert", "/", " accesses=1 denials=0 reveals=1"},
		{"audrey", "/", " accesses=5 denials=3 reveals=2"},
		{"audrey", "/?vault=a", " accesses=4 denials=2 reveals=1"},
		{"will", "/", ""},
	} {
		got := ""
		for _, match := range stat.FindAllStringSubmatch(s.logIn(c[0]).view(c[1]), -1) {
			got += fmt.Sprintf(" %s=%s", match[1], match[2])
		}
		if got != c[2] {
			t.Errorf("%s at %s: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
	wantOnOverview(t, s.logIn("lena").view("/"), "!steps done")
}
