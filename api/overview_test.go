package api_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

func TestOverviewIsFilteredByRole(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.failedLeases(1, 21)
	f.Put("ml", "db", "password", "hunter2")
	f.check(f.propose("user/alice", &fsm.RotationSet{
		Rotation: fsm.Rotation{Vault: "ml", Path: "db", Target: "command", Every: 1000},
	}))
	f.check(f.propose("node/n1", &fsm.RotationFail{
		Vault: "ml", Path: "db", From: fsm.RotationIdle, Message: "no route", RetryAt: f.tomorrow(),
	}))
	p := &pipelines{Cluster: f.Cluster, t: t, owner: f.Engineer}
	p.create("train")
	for variable, days := range map[string]int{"SOON": 6, "LATE": 20} {
		p.mustSet("train",
			variable+"="+encryptUntil(t, p.key("train"), variable, "x", time.Now().AddDate(0, 0, days).Unix()))
	}
	anonymous := f.User("nobody")
	for range 10 {
		_, _ = anonymous.Vaults().ListVaults(t.Context(), &hizov1.ListVaultsRequest{})
	}
	facts := []string{
		"could not be dropped", "fails: no route", "SOON expires", "LATE", "Denied 10 times", "no verified backup",
	}
	for as, want := range map[*apitest.Session]string{
		f.Engineer:                      "could not be dropped, fails: no route, SOON expires, Denied 10 times, no verified backup",
		f.User("olga", "PipelineOwner"): "SOON expires",
		anonymous:                       "",
	} {
		now, err := as.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		f.check(err)
		got := slices.DeleteFunc(slices.Clone(facts), func(fact string) bool {
			return !strings.Contains(now.String(), fact)
		})
		if strings.Join(got, ", ") != want || (now.Omitted == 1) != (as == f.Engineer) {
			t.Errorf("%s sees %q and %d more, want %q", as.Principal, got, now.Omitted, want)
		}
	}
}

func TestOverviewNamesAPipelineThatCannotRun(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.Put("ml", "db", "password", "hunter2")
	f.Workload("ml/train", "")
	p := &pipelines{Cluster: f.Cluster, t: t, owner: f.Engineer}
	expect := func(when string, want bool) {
		t.Helper()
		now, err := f.Engineer.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		f.check(err)
		if strings.Contains(now.String(), string(hizov1.PipelineNotReady)) != want {
			t.Errorf("%s: %v", when, now)
		}
	}
	p.create("new")
	p.create("train", "train")
	expect("new", false)
	p.mustSet("train", "PW=hizo://ml/db#password", "KEY="+p.encrypt("train", "KEY", "x"))
	expect("ready", false)
	f.check(f.propose("user/alice", &fsm.SecretDelete{Vault: "ml", Path: "db"}))
	expect("deleted", true)
	f.Put("ml", "db", "password", "hunter3")
	expect("repaired", false)
}

func TestFindListsEachAllowedNameOnce(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	f.Vault("ml-eu") // sorts before "ml/"
	want := []string{"workload/ml/train"}
	for i := range 450 {
		want = append(want, fmt.Sprintf("%s/train/%03d", []string{"ml-eu", "ml"}[i/225], i))
	}
	f.each(450, func(i int) error {
		vault, path, _ := strings.Cut(want[i+1], "/")
		f.Put(vault, path, "password", "hunter2")
		return nil
	})
	train := f.Workload("ml/train",
		`permit(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"list", resource == Hizo::Vault::"ml");`)
	for _, test := range []struct {
		as   *apitest.Session
		text string
		want []string
	}{
		{f.Engineer, "TRAIN", want}, {f.Engineer, "007 eu", want[8:9]}, {f.Engineer, "hunter2", nil},
		{train, "", want[226:]}, {f.User("nobody"), "", nil},
	} {
		var got []string
		for req, more := (&hizov1.FindRequest{Text: test.text}), true; more; more = req.After != "" {
			page, err := test.as.Overview().Find(t.Context(), req)
			f.check(err)
			for _, item := range page.Items {
				got = append(got, item.Name)
			}
			got, req.After = append(got, page.ClosedVaults...), page.Next
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s finds for %q: %v", test.as.Principal, test.text, got)
		}
	}
	store := f.Leader().Store()
	for rec := range store.AuditRecords(0, store.AuditSize()) {
		if strings.Contains(rec.Detail+rec.Resource, "hunter2") {
			t.Errorf("the record %d shows what was searched for", rec.Seq)
		}
	}
}
