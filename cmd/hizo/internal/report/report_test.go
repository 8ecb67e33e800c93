package report

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
)

func collect(t *testing.T, as *apitest.Session) map[string]*Section {
	t.Helper()
	r, err := Collect(t.Context(), as.Client, Request{Vault: "ml", Verify: func() (audit.Report, error) {
		return audit.Report{}, errors.New("no trust file")
	}})
	if err != nil {
		t.Fatal(err)
	}
	sections := map[string]*Section{}
	for _, s := range r.Sections {
		sections[s.ID] = s
	}
	return sections
}

func TestAuditRecordsDoNotGrowWithSecrets(t *testing.T) {
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}, StableLeader: true})
	c.Vault("ml")
	var records []int
	for _, secrets := range []int{2, 20} {
		for i := range secrets {
			c.Put("ml", fmt.Sprint("s", i), "f", "value")
		}
		user := fmt.Sprint("auditor", secrets)
		if got := len(collect(t, c.User(user, "Auditor"))["ages"].Rows); got != secrets {
			t.Fatalf("the report has %d of %d secrets", got, secrets)
		}
		found, err := c.Engineer.Audit().Search(t.Context(), &hizov1.SearchRequest{Principal: "user/" + user})
		if err != nil {
			t.Fatal(err)
		}
		records = append(records, len(found.GetRecords()))
	}
	if records[0] != records[1] {
		t.Errorf("2 secrets cause %d audit records, and 20 cause %d", records[0], records[1])
	}
}

func TestMissingRecordsNeverLookLikeNoAccess(t *testing.T) {
	clock := new(clustertest.Clock)
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{
		Nodes: 1, Clock: clock, Development: true, CheckpointEvery: 50 * time.Millisecond,
	}})
	c.Vault("ml")
	c.Put("ml", "db", "f", "value")
	c.PruneLog(t, clock)
	for role, want := range map[string]Status{"Auditor": Incomplete, "SecurityEngineer": Unavailable} {
		sections := collect(t, c.User(strings.ToLower(role), role))
		for _, id := range []string{"access", "reveals", "denials"} {
			s := sections[id]
			if s.Status != want || len(s.Gaps) == 0 || len(s.Rows) > 0 || strings.HasPrefix(s.Summary, "0") {
				t.Errorf("%s: got %+v, want %s", role, s, want)
			}
		}
	}
}

func TestAgeException(t *testing.T) {
	for _, tt := range []struct {
		age      int
		rotation *hizov1.Rotation
		want     string
	}{
		{90, nil, ""},
		{91, nil, "older than 90 days, no rotation"},
		{91, &hizov1.Rotation{}, ""},
		{1, &hizov1.Rotation{Paused: true}, "rotation is paused"},
		{1, &hizov1.Rotation{Overdue: true}, "rotation is overdue"},
		{1, &hizov1.Rotation{Failure: "timeout"}, "rotation failed: timeout"},
	} {
		if got := new(collector).ageException(tt.age, tt.rotation); got != tt.want {
			t.Errorf("%d days, %v: got %q, want %q", tt.age, tt.rotation, got, tt.want)
		}
	}
}

func TestHTMLEscapesAllText(t *testing.T) {
	const hostile = "\"><img>\u202e"
	page, err := (&Report{Vault: hostile, Cluster: hostile, By: hostile, Sections: []*Section{{
		About: hostile, Summary: hostile, Gaps: []string{hostile}, Columns: []string{"secret"},
		Rows: []Row{{"secret": hostile}}, chart: chart{hostile, []bar{{hostile, 1}}},
	}}}).HTML()
	if text := string(page); err != nil || strings.Contains(text, "<img") || strings.Contains(text, "\u202e") ||
		strings.Contains(text, "%!") {
		t.Errorf("%v: %s", err, text)
	}
}

func TestCSVHasNoFormulas(t *testing.T) {
	for text, want := range map[string]string{
		"=1": "'=1", "+1": "'+1", "-1": "'-1", "@A": "'@A", " =1": "' =1", "\t=1": `\t=1`, "a\n=1": `a\n=1`,
		"a;=1": "a;'=1", "a-b": "a-b",
	} {
		b, err := (&Report{Sections: []*Section{{Columns: []string{"x"}, Rows: []Row{{"x": text}}}}}).CSV()
		if err != nil || !slices.Contains(strings.Split(string(b), "\n"), ",,,"+want+",") {
			t.Errorf("%q: got %s, want %s: %v", text, b, want, err)
		}
	}
}
