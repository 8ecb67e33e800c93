package api_test

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/cluster/target/targettest"
	"github.com/hizo/hizo/cluster/target/webhook"
)

// startRotating starts a cluster in which automatic rotation is configured for the field "password"
// of the secret ml/key.
func startRotating(t *testing.T, nodes int) *apitest.Cluster {
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{
		"generated": generated.New(), "webhook": webhook.New(targettest.Loopback),
	}})
	c := apitest.Start(t, apitest.Options{
		StableLeader: true,
		Options: clustertest.Options{Nodes: nodes, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
		},
	})
	c.Vault("ml")
	must(c.Engineer.Secrets().Put(t.Context(), &hizov1.PutRequest{
		Vault: "ml", Path: "key", Fields: map[string][]byte{"password": {'a'}, "pin": {'b'}},
	}))
	must(c.Engineer.Rotations().Set(t.Context(), &hizov1.SetRotationRequest{
		Vault: "ml", Path: "key", Target: "generated", Options: map[string]string{"field": "password"},
		EverySeconds: 86400, WaitForConsumers: true,
	}))
	return c
}

// whoGot returns the recipients of a secret, oldest first. It calls the Who RPC with a page size of
// two. If several steps of a secret rotation read the same version, they appear as one row.
func whoGot(ctx context.Context, as *apitest.Session, req *hizov1.WhoRequest) (string, error) {
	var rows []string
	for req.Limit = 2; ; {
		page, err := as.Audit().Who(ctx, req)
		for _, r := range page.GetReleases() {
			row := strings.TrimSpace(fmt.Sprint(r.Principal, " ", r.How, " ", r.Version, " ", r.Field))
			if r.How != "rotation" || !slices.Contains(rows, row) {
				rows = slices.Insert(rows, 0, row)
			}
		}
		if req.Before, req.Continuation = page.GetNextBefore(), page.GetContinuation(); req.Before == 0 {
			return strings.Join(rows, ", "), err
		}
	}
}

func TestEveryReleaseShowsInWho_Slow(t *testing.T) {
	t.Parallel()
	c, ctx := startRotating(t, 1), t.Context()
	train := c.Workload("ml/train",
		`permit (principal == Hizo::Workload::"ml/train", action in [Hizo::Action::"lease", Hizo::Action::"inject"], resource in Hizo::Vault::"ml");`)
	sam, anna, secrets := c.User("sam", "SecurityEngineer"), c.User("anna", "Auditor"), c.Engineer.Secrets()
	p := &pipelines{Cluster: c, t: t, owner: c.Engineer}
	l := &leases{Cluster: c, t: t, pg: servertest.StartPostgres(t)}
	for path, fields := range map[string]map[string][]byte{
		"app": {"a": {'1'}, "b": {'2'}}, "pg-admin": {"username": []byte(l.pg.User), "password": []byte(l.pg.Password)},
	} {
		must(secrets.Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: path, Fields: fields}))
	}
	l.role()
	p.create("job", "train")
	must(fetch(ctx, train, inject.Request{Pipeline: true})) // the pipeline has no variables yet
	p.mustSet("job", "B=hizo://ml/app#b", "PIN=hizo://ml/key#pin", "PW=hizo://ml/key#password",
		"KEPT="+p.encrypt("job", "KEPT", "x"), "GIVEN")

	must(secrets.Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "app"}))
	must(secrets.Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "app", Field: "a", Reason: "incident"}))
	for _, compare := range []bool{false, true} {
		must(secrets.Fields(ctx, &hizov1.FieldsRequest{
			Refs: []*hizov1.FieldsRequest_Ref{{Vault: "ml", Path: "app"}}, Compare: compare,
		}))
	}
	must(fetch(ctx, train, inject.Request{Pipeline: true}))
	must(fetch(ctx, train, encrypted("GIVEN", p.encrypt("job", "GIVEN", "y"))))
	must(inject.FetchWhole(ctx, train.Secrets(), inject.WholeRequest{
		Execution: "test", Secret: name.Resource{Vault: "ml", Path: "app"},
	}))
	leased := must(l.issue(ctx, train, "db"))
	must(train.Leases().Renew(ctx, &hizov1.RenewLeaseRequest{Id: leased.Id}))
	for as, req := range map[*apitest.Session]*hizov1.RevealRequest{
		anna: {Vault: "ml", Path: "app"}, sam: {Vault: "ml", Path: "app", Version: 9},
		c.Engineer: {Vault: "ml", Path: "apq"},
	} {
		if _, err := as.Secrets().Reveal(ctx, req); err == nil {
			t.Fatalf("%s got %v", as.Principal, req)
		}
	}
	what := func(want ...string) {
		t.Helper()
		var got []string
		for _, v := range must(sam.Audit().What(ctx, &hizov1.WhatRequest{Principal: "workload/ml/train"})).Values {
			got = append(got, fmt.Sprintf("%s#%s %s %s", v.Last.Resource, v.Last.Field, v.State, v.Remedy))
		}
		if len(got) != 7 || slices.ContainsFunc(want, func(row string) bool { return !slices.Contains(got, row) }) {
			t.Errorf("got %q, want seven with %q", got, want)
		}
	}
	what("ml/db# valid revoke", "ml/key#password valid rotate", "ml/key#pin valid replace", "ml/app#b valid replace",
		"ml/job#KEPT unknown replace")
	key := &hizov1.RotationRequest{Vault: "ml", Path: "key"}
	must(sam.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "key"}))
	for state, err := range sam.FollowRotation(ctx, key) {
		if len(must(state, err).History.GetAttempts()) > 0 {
			break
		}
	}
	backedUp(t, c.Cluster)
	must(sam.Leases().Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: leased.Id}))
	for store := c.Leader().Store(); ; {
		changed := store.Changed()
		if left, _ := store.Leases("", "", "", 1); len(left) == 0 {
			break
		}
		<-changed
	}
	c.Put("ml", "app", "b", "2")
	// A deleted pipeline's names remain valid in queries.
	must(sam.Pipelines().DeletePipeline(ctx, &hizov1.DeletePipelineRequest{Vault: "ml", Name: "job"}))
	what("ml/db# expired ", "ml/key#password rotated ", "ml/key#pin unknown replace", "ml/app#b unknown replace")

	const backup = "node/n1 backup 0"
	for req, want := range map[*hizov1.WhoRequest]string{
		{
			Resource: "ml/app",
		}: "user/alice reveal 1, user/alice reveal 1 a, user/alice compare 1, workload/ml/train inject 1 b, workload/ml/train inject 1, " + backup,
		{Resource: "ml/job"}:      "workload/ml/train open 0 KEPT, workload/ml/train open 0 GIVEN, " + backup,
		{Resource: "ml/db"}:       "workload/ml/train lease 0",
		{Resource: "ml/pg-admin"}: "(node/n1 lease.admin 1, )+" + backup + ", node/n1 lease.admin 1",

		{
			Resource: "ml/key", Version: 1, Field: "pin",
		}: "workload/ml/train inject 1 pin, node/n1 rotation 1, " + backup,
		{Resource: "ml/key", Version: 2}:                                 "node/n1 rotation 2, " + backup,
		{Resource: "ml/app", Version: 2}:                                 "",
		{Resource: "ml/app", UntilUnixMs: 1}:                             "",
		{Resource: "ml/job", Field: "KEPT", How: []string{"open"}}:       "workload/ml/train open 0 KEPT",
		{Resource: "ml/app", Field: "a", Principal: "workload/ml/train"}: "workload/ml/train inject 1",
	} {
		if got, err := whoGot(ctx, sam, req); err != nil || !regexp.MustCompile("^"+want+"$").MatchString(got) {
			t.Errorf("%v:\n got %s, %v\nwant %s", req, got, err, want)
		}
	}
	for req, want := range map[*hizov1.WhoRequest]string{
		{Resource: "ml/apq"}:                           `mean "ml/app"?`,
		{Resource: "nl/db"}:                            `mean "ml/db"?`,
		{Resource: "ml/key", SinceUnixMs: 1 << 43}:     "in the future",
		{Resource: "ml/key", Field: "Password"}:        `mean "password"?`,
		{Resource: "ml/key", Version: 3}:               "its newest is 2",
		{Resource: "ml/key", Principal: "trian"}:       `mean "workload/ml/train"?`,
		{Resource: "ml/key", How: []string{"backups"}}: `mean "backup"?`,
	} {
		if _, err := whoGot(ctx, sam, req); apitest.Reason(err) != hizov1.ReasonInvalid ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %s", req, err, want)
		}
	}

	reveals := &hizov1.WhoRequest{Resource: "ml/app", How: []string{"reveal"}}
	for as, sees := range map[*apitest.Session]bool{anna: true, sam: false} {
		if got := must(as.Audit().Who(ctx, reveals)).String(); strings.Contains(got, "incident") != sees ||
			strings.Contains(got, "127.0.0.") != sees {
			t.Errorf("%s sees %s", as.Principal, got)
		}
	}
	_, who := train.Audit().Who(ctx, &hizov1.WhoRequest{Resource: "ml/apq"})
	_, own := train.Audit().What(ctx, &hizov1.WhatRequest{Principal: train.Principal})
	_, claim := sam.Audit().What(ctx, &hizov1.WhatRequest{Principal: train.Principal, Claim: "a=b"})
	for i, err := range []error{who, own, claim} {
		if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("question %d without the right: %v", i, err)
		}
	}
}

// This test lists every place in the code that decrypts or copies secret values. If a place
// discloses values, TestEveryReleaseShowsInWho_Slow must cover it.
func TestEveryDecryptionIsAccountedFor(t *testing.T) {
	want := map[string]int{
		"api/service/secret/service.go":      1, // audited as reveal
		"api/service/secret/fields.go":       1, // audited as compare
		"api/service/secret/inject.go":       2, // audited as inject or open
		"api/service/secret/inject_whole.go": 1, // audited as inject
		"api/service/upstream/broker.go":     1, // audited as connect or upstream.check
		"api/service/lease/service.go":       1, // audited as lease
		"cluster/lease/admin.go":             1, // audited as lease.admin
		"cluster/rotate/values.go":           2, // audited as rotation
		"cluster/backup.go":                  1, // audited as backup
		"api/gate/call.go":                   2, // helpers for the calls above
		"cluster/internal/replica/term.go":   1, // same as the previous entry
		"api/gate/draft.go":                  4, // returns only ciphertext, field names and which fields are unchanged
		"api/service/policy/service.go":      1, // reports only whether a field exists
		"api/service/pipeline/encrypted.go":  1, // only re-encrypts values
		"api/internal/grant/encrypted.go":    1, // implements OpenEncrypted for the listed callers
		"api/service/pipeline/key.go":        1, // same as the previous entry
		"api/service/pipeline/variables.go":  1, // only validates an encrypted variable
		"api/service/pipeline/check.go":      1, // same as the previous entry

		"cmd/hizod/internal/sharefile/sharefile.go": 1, // decrypts a key holder's share file
	}
	opens := regexp.MustCompile(`\.Decrypt(Typed)?\(|envelope\.OpenValue\(|= (grant\.)?OpenEncrypted\(|encrypted\.Open\(|\.Release\(ctx|inject\.SealLease\(|\.Export\(fsm\.`)
	got, root := map[string]int{}, os.DirFS("..")
	for _, dir := range []string{"api", "cluster", "cmd/hizod"} {
		must(0, fs.WalkDir(root, dir, func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go") &&
				!strings.HasSuffix(path, ".pb.go") {
				if n := len(opens.FindAll(must(fs.ReadFile(root, path)), -1)); n > 0 {
					got[path] = n
				}
			}
			return err
		}))
	}
	if !maps.Equal(got, want) {
		t.Errorf("if a value can leave in a new way, add it to auditquery.ReleaseKinds and to TestEveryReleaseShowsInWho_Slow:\n got %v\nwant %v", got, want)
	}
}

// A single Follow stream shows the audit records of a whole secret rotation, and those of the
// secret's consumer. The stream resumes after a leader change, and closes when the caller loses
// permission.
func TestFollowLeavesOneRecordForEachLeader(t *testing.T) {
	t.Parallel()
	c := startRotating(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	sam, key := c.User("sam", "SecurityEngineer"), &hizov1.RotationRequest{Vault: "ml", Path: "key"}
	job := c.Workload("ml/train",
		fmt.Sprintf(mayInject, "train", "key")).Consumer(client.ConsumerConfig{ID: "job", TTL: time.Hour})
	term := c.Leader().Status().Term
	steps := []struct {
		when string
		do   func()
	}{
		{"idle [] 0", func() { must(0, job.Use(ctx, map[string]uint32{"ml/key": 1})) }},
		{"idle [1] 0", func() { must(sam.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "key"})) }},
		{"promoted [1] 0", func() { c.Kill(c.Leader()); must(0, job.Use(ctx, map[string]uint32{"ml/key": 2})) }},
		{"idle [2] 1", func() {
			must(c.Engineer.Identities().RevokeRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "sam"}))
		}},
	}
	for state, err := range sam.FollowRotation(ctx, key) {
		if err != nil {
			if len(steps) > 0 || apitest.Reason(err) != hizov1.ReasonPermissionDenied {
				t.Fatalf("with %d steps left: %v", len(steps), err)
			}
			break
		}
		var versions []uint32
		for _, k := range state.Consumers {
			versions = append(versions, k.Version)
		}
		if len(steps) > 0 &&
			steps[0].when == fmt.Sprintf("%s %v %d", state.Rotation.Stage, versions, len(state.History.GetAttempts())) {
			steps[0].do()
			steps = steps[1:]
		}
	}
	records := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "rotation.show"})).Records
	if leaders := int(c.Leader().Status().Term-term) + 1; len(records) < 2 || len(records) > leaders {
		t.Errorf("%d leaders have recorded %v", leaders, records)
	}
}
