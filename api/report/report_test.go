package report

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/fsm"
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

// With pages of four items, every list in the report of the larger vault takes three calls.
func TestAuditRecordsDoNotGrowWithTheVault(t *testing.T) {
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, StableLeader: true, Limits: api.Limits{ListPage: 4},
		Configure: func(conf *api.Config) {
			conf.Rotations = rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
		},
	})
	c.Vault("ml")
	var records []uint64
	for _, secrets := range []int{2, 9} {
		for i := range secrets {
			c.Put("ml", fmt.Sprint("s", i), "f", "value")
			if _, err := c.Engineer.Rotations().Set(t.Context(), &hizov1.SetRotationRequest{
				Vault: "ml", Path: fmt.Sprint("s", i), Target: "generated", Options: map[string]string{"field": "f"},
				EverySeconds: 3600,
			}); err != nil {
				t.Fatal(err)
			}
		}
		auditor := c.User(fmt.Sprint("auditor", secrets), "Auditor")
		sections := collect(t, auditor)
		if got, want := sections["ages"].Summary, fmt.Sprintf("%d secrets, %[1]d with a rotation.", secrets); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if s := sections["permissions"]; s.Status != Complete || s.chart.bars[0].value != secrets {
			t.Errorf("the permissions of %d secrets: %+v", secrets, s)
		}
		records = append(records, 0)
		store := c.Leader().Store()
		for r, err := range store.AuditRecordsBackward(0, store.AuditSize()) {
			if err != nil {
				t.Fatal(err)
			} else if r.Principal == auditor.Principal {
				records[len(records)-1]++
			}
		}
	}
	if records[0] == 0 || records[0] != records[1] {
		t.Errorf("2 secrets cause %d audit records, and 9 cause %d", records[0], records[1])
	}
}

func TestDenialsCoverAllObjectsOfTheVault(t *testing.T) {
	c, ctx := apitest.StartAny(t, apitest.Options{}), t.Context()
	c.Vault("ml")
	c.Vault("ml-2")
	mallory := c.User("mallory", "Auditor")
	for _, vault := range []string{"ml", "ml-2"} {
		denied := func(_ any, err error) {
			t.Helper()
			if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
				t.Fatal(err)
			}
		}
		denied(mallory.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: vault + "/job"}))
		denied(mallory.Issuers().DeleteBinding(ctx, &hizov1.DeleteBindingRequest{Name: vault + "/ci"}))
		denied(mallory.Keys().Rotate(ctx, &hizov1.RotateRequest{Subject: "vault/" + vault}))
		denied(mallory.Keys().RotateVault(ctx, &hizov1.RotateVaultRequest{Vault: vault}))
		denied(mallory.Leases().DeleteRole(ctx, &hizov1.LeaseRoleRequest{Vault: vault, Name: "db"}))
		denied(mallory.Identities().GrantRole(ctx,
			&hizov1.RoleRequest{Role: "Writer", Name: "user/mallory", Vault: vault, Path: "keys"}))
	}
	var got []string
	for _, row := range collect(t, c.Engineer)["denials"].Rows {
		got = append(got, row.text("resource")+" "+row.text("count"))
	}
	want := []string{"binding/ml/ci 1", "ml 1", "ml/db 1", "user/mallory 1", "vault/ml 1", "workload/ml/job 1"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A lease role often has the name of its admin secret, and a pipeline that of its secret.
func TestLeaseIsNoReleaseOfASecret(t *testing.T) {
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}, StableLeader: true})
	c.Vault("ml")
	for _, action := range []string{"lease", "open", "inject"} {
		c.Put("ml", action, "f", "value")
		record := fsm.Audit{Action: action, Resource: "ml/" + action, Decision: fsm.Allowed}
		if _, err := c.Leader().Term().Propose(t.Context(), nil, record); err != nil {
			t.Fatal(err)
		}
	}
	const want = "3 releases to 1 principal. Not released: 2 of 3 secrets."
	if got := collect(t, c.Engineer)["access"].Summary; got != want {
		t.Errorf("got %q, want %q", got, want)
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
