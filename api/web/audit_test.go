package web

import (
	"encoding/csv"
	"encoding/json"
	"html"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/report"
	"github.com/hizo/hizo/api/web/internal/frame"
	"github.com/hizo/hizo/fsm"
)

var auditRoutes = map[string][]routeCase{
	"GET /audit":            {{scopeCluster, "resource=@/db"}, {scopeCluster, "vault=@"}},
	"GET /audit/record":     {{scopeCluster, "sequence=1"}},
	"GET /audit/records":    {{scopeCluster, "format=csv&vault=@"}},
	"GET /audit/export":     {{scopeCluster, ""}},
	"GET /audit/checkpoint": {{scopeCluster, ""}},
	"GET /audit/proof":      {{scopeCluster, "sequence=1"}},
	"DIALOG audit-range":    {{scopeSelf, ""}},
	"DIALOG audit-report":   {{scopeSelf, "vault=@"}},
	"POST /audit/report":    {{scopeSelf, "vault=b&format=html"}},
	"GET /audit/report":     {{scopeVault, "vault=@&format=json"}},
}

var auditPages = []pageCase{
	{"audrey", "/audit", []string{"Audit report", "user/audrey", "Searched back to"}},
	{"audrey", "/audit?vault=a&action=put&since=24h", []string{"a/db", "--resource a/ --since 24h"}},
	{"audrey", "/audit?vault=b&action=put", []string{"No record matches", "!a/db"}},
	{"audrey", "/audit?until=2001-01-01T00:00&dialog=audit-range", []string{
		"No record matches", `value="2001-01-01T00:00"`,
	}},
	{"audrey", "/audit/record?sequence=1", []string{"Inclusion proof", "/assets/checker.js"}},
	{"audrey", "/audit?vault=b&dialog=audit-report", []string{"<option>a<", "<option selected>b<", "Trust file"}},
	{"lena", "/account?dialog=audit-report", []string{"<option>a<", "!<option>b<", "need the role Auditor"}},
	{"olga", "/account?dialog=audit-report", []string{"No vault to report on"}},
}

// auditFields holds the rules for the fields of this area in TestPastedValuesAreNotStored.
var auditFields = pasteRules{}

func TestAuditLogPagesAndExports(t *testing.T) {
	t.Parallel()
	s := startSite(t, nil)
	s.Vault("ml")
	s.User("audrey", "Auditor")
	m := s.logIn("audrey")
	const count = frame.PageSize + 5
	for range count {
		ok(s.Leader().Term().Propose(t.Context(), nil,
			fsm.Audit{Action: "inject", Resource: "ml/db", Decision: fsm.Allowed, Detail: "=1+1"}))
	}
	// walk returns the records of all pages.
	walk := func(path string) (sequences []int) {
		for {
			page := m.view(path)
			for _, row := range regexp.MustCompile(`<tr data-key="(\d+)"`).FindAllStringSubmatch(page, -1) {
				sequences = append(sequences, ok(strconv.Atoi(row[1])))
			}
			next := regexp.MustCompile(`rel="next" href="([^"]+)"`).FindStringSubmatch(page)
			if next == nil {
				return sequences
			}
			path = html.UnescapeString(next[1])
		}
	}
	newest, oldest := walk("/audit?action=inject"), walk("/audit?action=inject&sort=time")
	if slices.Reverse(newest); len(oldest) != count || !slices.IsSorted(oldest) || !slices.Equal(newest, oldest) {
		t.Errorf("newest first, reversed: %v\noldest first: %v", newest, oldest)
	}

	file := func(query string) string { return strings.TrimPrefix(m.view("/audit/records?"+query), "200 ") }
	rows := ok(csv.NewReader(strings.NewReader(file("action=inject&format=csv"))).ReadAll())
	if len(rows) != count+1 || rows[1][slices.Index(rows[0], "detail")] != "'=1+1" {
		t.Errorf("the CSV file: %q", rows)
	}
	if lines := file("action=inject&format=jsonl"); strings.Count(lines, `"ml/db"`) != count {
		t.Errorf("the JSON Lines file: %s", lines)
	}
	contains(t, "an export with a typo", file("action=injetc&format=csv"), "400 <!doctype")
	contains(t, "a typo", m.view("/audit?action=injetc"), `value="injetc" placeholder="reveal" autocomplete="off" `+
		`autocapitalize="none" spellcheck="false" aria-invalid="true"`)
	contains(t, "a bad time", m.view("/audit?since=soon"), "Enter a date")
}

func TestAuditReport(t *testing.T) {
	t.Parallel()
	s := startTeams(t)
	s.User("audrey", "Auditor")
	audrey := s.logIn("audrey")
	tomorrow := time.Now().UTC().AddDate(0, 0, 2).Format(time.DateOnly)
	for form, field := range map[string]string{
		"vault=none&format=html": "vault", "vault=a&format=pdf": "format", "vault=a&format=csv&trust=x": "trust",
		"vault=a&format=csv&since=" + tomorrow: "since", "vault=a&format=csv&until=x": "until",
	} {
		if got := audrey.submit("/audit/report", form); got.Field != field || got.Go != "" {
			t.Errorf("%s: got %+v, want an error at %s", form, got, field)
		}
	}
	sections := func(m *member, form string) map[string]*report.Section {
		var r report.Report
		text := m.view(m.submit("/audit/report", "vault=a&format=json"+form).Go)
		if err := json.Unmarshal([]byte(text[len("200 "):]), &r); err != nil || strings.Contains(text, "canary-value") ||
			strings.Contains(text, "rpc error") {
			t.Fatalf("%v: %s", err, text)
		}
		byID := map[string]*report.Section{}
		for _, section := range r.Sections {
			byID[section.ID] = section
		}
		return byID
	}
	for m, want := range map[*member]report.Status{audrey: report.Complete, s.logIn("lena"): report.Unavailable} {
		got := sections(m, "")
		if got["ages"].Status != report.Complete || got["access"].Status != want ||
			got["verification"].Status != report.Unavailable {
			t.Errorf("%s: %+v, %+v, %+v", m.name, got["ages"], got["access"], got["verification"])
		}
	}
}
