package api_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
)

func TestCheckAgreesWithTheRun(t *testing.T) {
	t.Parallel()
	p, ctx := startPipelines(t), t.Context()
	p.create("train", "train")
	req := &hizov1.CheckPipelineRequest{Vault: "ml", Name: "train", WithRuns: true}
	for _, path := range []string{"gone", "hidden", "guarded", "twin"} {
		p.Put("ml", path, "password", "hunter2")
	}
	must(p.Engineer.Secrets().Delete(ctx, &hizov1.ChangeVersionsRequest{Vault: "ml", Path: "gone"}))
	must(p.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "fence", Text: `
		forbid(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/hidden");
		forbid(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/guarded") unless { context.method == "secret-id" };`}))
	expect := func(verdict, why string) {
		t.Helper()
		_, err := fetch(ctx, p.train, inject.Request{Pipeline: true})
		got := must(p.owner.Pipelines().Check(ctx, req))
		if v := got.Variables[0]; v.Verdict != verdict || !strings.Contains(v.Why, why) || got.Ready != (err == nil) ||
			strings.Contains(got.String(), "hunter2") {
			t.Errorf("want %s (%s); the run: %v; the check: %v", verdict, why, err, got)
		}
	}
	kept := p.encrypt("train", "V", "hunter2")
	for _, tt := range [][3]string{
		{"hizo://ml/db#password", "gets", ""}, {"hizo://ml/db#pasword", "denied", "no field pasword"},
		{
			"hizo://ml/none#password", "denied", "does not exist",
		}, {"a{hizo://ml/db#password}b{hizo://ml/gone#password}", "denied", "deleted"},
		{
			"hizo://ml/hidden#password", "denied", "fence forbids it to workload/ml/train",
		}, {"hizo://ml/guarded#password", "depends", "fence"},
		{"", "depends", "bring"}, {kept, "expires", "again"},
	} {
		p.mustSet("train", "V="+tt[0])
		expect(tt[1], tt[2])
	}
	must(p.owner.Pipelines().RevokeEncryptedVariable(ctx,
		&hizov1.RevokeEncryptedVariableRequest{Vault: "ml", Name: "train", Encrypted: kept}))
	expect("denied", "revoked")
	p.mustSet("train", "V", "*=hizo://ml/db#*")
	expect("gets", "")
	p.mustSet("train", "*=hizo://ml/twin#*")
	expect("denied", "both")

	other := p.Workload("ml/other", fmt.Sprintf(mayInject, "other", "db"))
	for _, as := range []*apitest.Session{p.train, p.train, other} {
		if _, err := fetch(ctx, as, encrypted("NEW", kept)); err == nil {
			t.Fatal("an undeclared variable opened")
		}
		must(hizov1.NewWatchServiceClient(as.Client).RegisterConsumer(ctx, &hizov1.RegisterConsumerRequest{
			Id: "job", Uses: []*hizov1.ConsumerUse{{Vault: "ml", Path: "db", Version: 1}},
		}))
	}
	got := must(p.owner.Pipelines().Check(ctx, req))
	if r := got.Denials; len(r) < 4 || r[0].Missing != "NEW" || !strings.Contains(r[1].Why, "revoked") ||
		!strings.Contains(r[2].Why, "fence") || !strings.Contains(r[3].Why, "deleted") {
		t.Errorf("rejections: %v", r)
	}
	if len(got.Consumers) != 1 || len(got.Runs) == 0 || strings.Contains(got.String(), other.Principal) {
		t.Errorf("want the runs and the consumer of workload/ml/train alone: %v", got)
	}
	must(p.audit.Pipelines().Check(ctx, req))
	for _, as := range []*apitest.Session{p.User("otto", "Operator"), other} {
		if _, err := as.Pipelines().Check(ctx, req); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s: %v", as.Principal, err)
		}
	}
}

func TestCheckRemembersAMissingPermission(t *testing.T) {
	t.Parallel()
	p, ctx := startPipelines(t), t.Context()
	p.create("train")
	p.mustSet("train", "V=hizo://ml/db#password")
	p.fails(errorOf(p.run(p.Engineer, "ml/train")), "not allowed to run")
	p.fails(errorOf(p.run(p.train, "ml/train")), "does not run")
	p.ok(p.allow(p.Engineer, p.Engineer.Principal, true))
	must(p.Engineer.Pipelines().SetIdentities(ctx,
		&hizov1.SetIdentitiesRequest{Vault: "ml", Name: "train", Add: []string{"train"}}))
	got := must(p.owner.Pipelines().Check(ctx, &hizov1.CheckPipelineRequest{Vault: "ml", Name: "train", WithRuns: true}))
	if len(got.Denials) != 2 {
		t.Fatalf("denials: %v", got.Denials)
	}
	for _, d := range got.Denials {
		if !strings.Contains(d.Why, "was not allowed to run") || d.Missing != "" {
			t.Errorf("%v", d)
		}
	}
}

func TestWhoCanGetAValue(t *testing.T) {
	t.Parallel()
	p, ctx := startPipelines(t), t.Context()
	p.create("train", "train")
	p.mustSet("train", "V=hizo://ml/db#password")
	must(p.Engineer.Secrets().Update(ctx, &hizov1.UpdateRequest{
		Vault: "ml", Path: "db", Set: map[string][]byte{"user": {'u'}},
	}))
	must(p.Engineer.Pipelines().SetUsers(ctx, &hizov1.SetUsersRequest{
		Vault: "ml", Name: "train", Users: []string{"olga"},
	}))
	p.Workload("ml/ci", "")
	p.Workload("ml/idle", "")
	p.Workload("ml/off", fmt.Sprintf(mayInject, "off", "db"))
	must(p.Engineer.Identities().DisableWorkload(ctx, &hizov1.DisableRequest{Name: "ml/off"}))
	must(p.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "draft",
		Text: `permit(principal is Hizo::Workload, action == Hizo::Action::"inject", resource) when { principal.name == "ml/ci" && context.claims.hasTag("ref") };`,
	}))
	const alice, olga, ci, train = "user/alice SecurityEngineer[];", "user/olga ml/train[];", "workload/ml/ci draft[draft];", "workload/ml/train ml/train[];"
	const forbid = `forbid(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource)`
	for _, tt := range []struct{ field, action, name, text, want string }{
		{field: "#user", want: alice + ci},
		{action: "reveal", want: alice},
		{name: "draft", want: "loses" + ci + alice + olga + train},
		{text: forbid + ";", want: "loses" + train + alice + olga + ci},
		{
			text: forbid + ` when { context.method == "jwt" };`, want: "conditionsworkload/ml/train ml/train[draft-2];" +
				alice + olga + ci,
		},
		{text: fmt.Sprintf(mayInject, "idle", "db"), want: "gainsworkload/ml/idle draft-2[];" + alice + olga + ci + train},
		{
			text: fmt.Sprintf(mayInject, "train", "db"),
			want: "addedworkload/ml/train draft-2[];" + alice + olga + ci + train,
		},
		{want: alice + olga + ci + train}, // the earlier queries with a draft did not store it
		{field: "#usr", want: hizov1.ReasonNotFound},
		{field: "x", want: hizov1.ReasonNotFound},
		{text: "permit(", want: hizov1.ReasonInvalid},
	} {
		who, err := p.Engineer.Policies().Who(ctx, &hizov1.WhoCanRequest{
			Resource: "ml/db" + tt.field, Action: tt.action, DraftName: tt.name, DraftText: tt.text,
		})
		got := apitest.Reason(err)
		for _, path := range who.GetPaths() {
			got += fmt.Sprintf("%s%s %s%v;", path.Change, path.Principal, path.Name, path.DependsOn)
		}
		if got != tt.want {
			t.Errorf("%+v:\n got %s, %v", tt, got, err)
		}
	}
	must(p.audit.Policies().Who(ctx, &hizov1.WhoCanRequest{Resource: "ml/db"}))
	for _, as := range []*apitest.Session{p.owner, p.train} {
		if _, err := as.Policies().Who(ctx,
			&hizov1.WhoCanRequest{Resource: "ml/none"}); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s: %v", as.Principal, err)
		}
	}
}
