package api_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/httpkey"
	"github.com/hizo/hizo/cluster/target/ldap"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/redis"
)

func TestTargetsGetOnlyWhatTheCallerMayReveal(t *testing.T) {
	t.Parallel()
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{
		"http-key": httpkey.New(target.Guard{}), "redis": redis.New(), "ldap": ldap.New(), "generated": generated.New(),
	}})
	opts := alone(api.Limits{})
	opts.Configure = func(conf *api.Config) { conf.Rotations = rotations }
	opts.Leases = func(string) *lease.Engine {
		return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
	}
	c, ctx := apitest.Start(t, opts), t.Context()
	c.Vault("ml")
	set := func(kind, path, admin string) error {
		options := map[string]map[string]string{
			"http-key": {
				"description": "jupyterhub", "url": "https://localhost",
			}, "redis": {"host": "127.0.0.1:1"}, "ldap": {"host": "db"}, "generated": {},
		}[kind]
		options["admin"] = admin
		req := &hizov1.SetRotationRequest{Vault: "ml", Path: path, Target: kind, EverySeconds: 3600, Options: options}
		_, tried := c.Engineer.Rotations().DryRunSettings(ctx, req)
		_, err := c.Engineer.Rotations().Set(ctx, req)
		if apitest.Reason(tried) != apitest.Reason(err) {
			t.Errorf("%s for %s: the dry run gives %v, and Set gives %v", kind, path, tried, err)
		}
		return err
	}
	role := func(admin string) error {
		_, err := c.Engineer.Leases().PutRole(ctx, &hizov1.PutLeaseRoleRequest{
			Vault: "ml", Name: "db", Kind: "postgresql", Config: map[string]string{"host": "db"}, Admin: admin,
		})
		return err
	}
	reset := func(path string) error {
		_, err := c.Engineer.Rotations().Reset(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: path})
		return err
	}
	for _, path := range []string{"admin", "hidden"} {
		c.Put("ml", path, "password", "first")
	}
	if err := set("redis", "earlier", "ml/hidden"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "hidden",
		Text: `forbid(principal, action == Hizo::Action::"reveal", resource == Hizo::Secret::"ml/hidden");`,
	}); err != nil {
		t.Fatal(err)
	}
	rejected := map[string]error{"lease role": role("ml/hidden"), "reset": reset("earlier")}
	for _, kind := range []string{"http-key", "redis", "ldap"} {
		rejected[kind] = set(kind, "hidden", "ml/admin")
		rejected[kind+", administrator"] = set(kind, "key", "ml/hidden")
	}
	for what, err := range rejected {
		if apitest.Reason(err) != hizov1.ReasonPermissionDenied {
			t.Errorf("%s: %v", what, err)
		}
	}
	// A dry run stores no settings, so its audit record names the server.
	records := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Resource: "ml/earlier"}))
	if !strings.Contains(records.String(), "dry run: nothing is stored; contacts 127.0.0.1:1") {
		t.Errorf("the dry run is audited as %v", records)
	}
	if n := denialRecords(t, c, "user/alice"); n < len(rejected) {
		t.Errorf("%d denials are audited", n)
	}
	if err := errors.Join(set("http-key", "key", "ml/admin"), reset("key"), role("ml/admin"),
		set("generated", "hidden", "ml/admin")); err != nil {
		t.Error(err)
	}
}

// TestRetirementWaits observes a secret rotation through a watch, as a job does. The old value must
// be retired when the job acknowledges the new value or when the deadline passes. The audit record
// must say which of the two happened. The test kills the leader while the rotation is waiting for
// the job.
func TestRetirementWaits(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Clock: clock, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
	})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	// Errors that describe the node's rotation targets go only to callers who may configure
	// rotations.
	guess := &hizov1.SetRotationRequest{Vault: "ml", Path: "db", Target: "command", EverySeconds: 1}
	if _, err := c.Client().Rotations().Set(ctx, guess); apitest.Reason(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("an outsider: %v", err)
	}
	if _, err := c.User("bob").Rotations().Set(ctx, guess); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a user without a role: %v", err)
	}
	if _, err := c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "generated", Options: map[string]string{"field": "password"},
		EverySeconds: 30 * 24 * 3600, WaitForConsumers: true, DeadlineSeconds: 600,
	}); err != nil {
		t.Fatal(err)
	}
	train := c.Workload("ml/train", fmt.Sprintf(mayInject, "train", "db"))
	job := train.Consumer(client.ConsumerConfig{ID: "job", TTL: time.Hour})
	if err := job.Use(ctx, map[string]uint32{"ml/db": 1}); err != nil {
		t.Fatal(err)
	}
	changes := make(chan client.Change)
	go func() {
		defer close(changes)
		for change, err := range train.Watch(ctx, client.WatchConfig{Secrets: []string{"ml/db"}}) {
			if err != nil {
				return
			}
			select {
			case changes <- change:
			case <-ctx.Done():
				return
			}
		}
	}()
	await := func(kind client.ChangeKind, version uint32) (before []client.ChangeKind) {
		t.Helper()
		for {
			select {
			case change, open := <-changes:
				switch {
				case !open:
					t.Fatal("the watch ended")
				case change.Kind == kind && change.Version == version:
					return before
				}
				before = append(before, change.Kind)
			case <-time.After(clustertest.Patience):
				t.Fatalf("no %s of version %d; before it came %q", kind, version, before)
			}
		}
	}
	reason := func() (detail string) {
		t.Helper()
		for _, rec := range auditLog(t, c, 0) {
			if rec.Action == "rotation.grace" {
				detail = rec.Detail
			}
		}
		return detail
	}
	await(client.ChangeStart, 0)
	run := func() {
		t.Helper()
		if _, err := c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db"}); err != nil {
			t.Fatal(err)
		}
	}

	run()
	await(client.ChangePromoted, 2)
	waiting := c.Leader().Store().Lagging("ml", "db", 2)
	if len(waiting) != 1 || waiting[0].ID != "job" {
		t.Errorf("who lags: %+v", waiting)
	}
	c.Kill(c.Leader())
	if detail := reason(); detail != "" {
		t.Errorf("retired without the job: %s", detail)
	}
	if err := job.Use(ctx, map[string]uint32{"ml/db": 2}); err != nil {
		t.Fatal(err)
	}
	if before := await(client.ChangeRetired, 1); slices.Contains(before, client.ChangeRetired) {
		t.Errorf("before it came %q", before)
	}
	if detail := reason(); !strings.Contains(detail, "all consumers have moved") {
		t.Errorf("the record says %q", detail)
	}

	// In the second rotation, the consumer never switches to the new version.
	c.Await("the rotation to end", func() bool {
		r, err := c.Engineer.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: "db"})
		return err == nil && r.GetStage() == "idle"
	})
	run()
	await(client.ChangePromoted, 3)
	for range 3 {
		clock.Advance(4 * time.Minute)
		c.Put("ml", "other", "f", "cluster time goes on")
	}
	await(client.ChangeRetired, 2)
	if detail := reason(); !strings.Contains(detail,
		"the deadline has passed; consumers that still use an older version: 1") {
		t.Errorf("the record says %q", detail)
	}
}

// TestRotateNow ends a rotation that waits for a job, and kills the leader once it has the request.
func TestRotateNow(t *testing.T) {
	t.Parallel()
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
	c, ctx := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
	}), t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "generated", Options: map[string]string{"field": "password"},
		EverySeconds: 30 * 24 * 3600, GraceSeconds: 3600, WaitForConsumers: true,
	}))
	job := c.Workload("ml/train", fmt.Sprintf(mayInject, "train", "db")).Consumer(
		client.ConsumerConfig{ID: "job", TTL: time.Hour})
	must(0, job.Use(ctx, map[string]uint32{"ml/db": 1}))
	await := func(stage string, attempts uint32) (r *hizov1.Rotation) {
		c.Await("the stage "+stage, func() bool {
			r, _ = c.Engineer.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: "db"})
			return r.GetStage() == stage && r.GetAttempts() == attempts
		})
		return r
	}

	must(c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db"}))
	await("promoted", 1)

	attempt := must(c.Engineer.Rotations().Run(ctx,
		&hizov1.RunRotationRequest{Vault: "ml", Path: "db", Now: true})).GetAttempt()
	c.Kill(c.Leader())
	if r := await("idle", 2); attempt != 2 || r.GetGraceSeconds() != 3600 || !r.GetWaitForConsumers() {
		t.Errorf("attempt %d left %v", attempt, r)
	}
}

// No role has rotation.run without rotation.set, so the test reads the decisions from the audit log.
func TestRotateNowNeedsRotationSet(t *testing.T) {
	t.Parallel()
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": generated.New()}})
	opts := alone(api.Limits{})
	opts.Configure = func(conf *api.Config) { conf.Rotations = rotations }
	c, ctx := apitest.Start(t, opts), t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "generated", Options: map[string]string{"field": "password"}, EverySeconds: 3600,
	}))
	for _, tt := range []struct {
		user string
		now  bool
		want string
	}{{"anna", false, "rotation.run"}, {"bert", true, "rotation.run rotation.set"}} {
		user := c.User(tt.user, "SecurityEngineer")
		must(user.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db", Now: tt.now}))
		var authorized []string
		for _, r := range must(c.Engineer.Audit().Search(ctx,
			&hizov1.SearchRequest{Principal: user.Principal, Resource: "ml/db", Decision: "allowed"})).GetRecords() {
			authorized = append(authorized, r.GetAction())
		}
		if slices.Sort(authorized); strings.Join(authorized, " ") != tt.want {
			t.Errorf("now=%t is authorized as %q, want %q", tt.now, authorized, tt.want)
		}
	}
}

func TestSetChangesOnlyNamedSettings(t *testing.T) {
	t.Parallel()
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"redis": redis.New()}})
	opts := alone(api.Limits{})
	opts.Configure = func(conf *api.Config) { conf.Rotations = rotations }
	c, ctx := apitest.Start(t, opts), t.Context()
	c.Vault("ml")
	c.Put("ml", "admin", "password", "first")
	before := must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "redis", EverySeconds: 3600, GraceSeconds: 60,
		Options: map[string]string{"host": "db", "admin": "ml/admin"},
	}))
	must(c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "bob", Text: `forbid(principal == Hizo::User::"bob", action == Hizo::Action::"reveal",
			resource == Hizo::Secret::"ml/admin");`,
	}))
	bob := c.User("bob", "SecurityEngineer")
	move := &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Options: map[string]string{"host": "other"}, UpdateMask: []string{"options.host"},
	}

	// The kept admin secret would be sent to the new host.
	if _, err := bob.Rotations().Set(ctx, move); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
		t.Errorf("a user who cannot reveal it: %v", err)
	}
	got := must(c.Engineer.Rotations().Set(ctx, move))
	if o := got.GetOptions(); o["host"] != "other" || o["admin"] != "ml/admin" || got.GetGraceSeconds() != 60 ||
		got.GetNextRunUnix() != before.GetNextRunUnix() {
		t.Errorf("before %v, after %v", before, got)
	}
	// The next change erases the host from the state, so the audit log must have it.
	set := must(c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Action: "rotation.set"})).Records[0]
	if !strings.Contains(set.Detail, "contacts other:6379") {
		t.Errorf("the change is audited as %q", set.Detail)
	}
}

// heldTarget is a target whose Apply step waits until `release` is closed.
type heldTarget struct {
	target.Target
	release chan struct{}
}

func (h heldTarget) Apply(ctx context.Context, a target.Attempt) error {
	select {
	case <-h.release:
		return h.Target.Apply(ctx, a)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func TestUpdateOfOtherFieldsDuringRotation(t *testing.T) {
	t.Parallel()
	held := heldTarget{generated.New(), make(chan struct{})}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"generated": held}})
	c, ctx := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = rotations },
	}), t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	must(c.Engineer.Rotations().Set(ctx, &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "generated", Options: map[string]string{"field": "password"},
		EverySeconds: 86400, GraceSeconds: 3600,
	}))
	stage := func() string {
		return must(c.Engineer.Rotations().Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: "db"})).GetStage()
	}
	update := func(set map[string][]byte, unset ...string) error {
		_, err := c.Engineer.Secrets().Update(ctx,
			&hizov1.UpdateRequest{Vault: "ml", Path: "db", Set: set, Unset: unset})
		return err
	}
	reveal := func(version uint32) map[string][]byte {
		return must(c.Engineer.Secrets().Reveal(ctx,
			&hizov1.RevealRequest{Vault: "ml", Path: "db", Version: version, Reason: "test"})).GetFields()
	}
	must(c.Engineer.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db"}))
	c.Await("a pending version", func() bool { return stage() == "staged" })

	time.AfterFunc(100*time.Millisecond, func() { close(held.release) }) // usually while the update waits
	must(0, update(map[string][]byte{"host": []byte("db-2")}))
	rotated, edited := reveal(2), reveal(0)
	if string(edited["host"]) != "db-2" || !slices.Equal(edited["password"], rotated["password"]) ||
		stage() != "promoted" {
		t.Errorf("the edit has made %q from %q, in the stage %s", edited, rotated, stage())
	}
	for _, err := range []error{update(map[string][]byte{"password": []byte("mine")}), update(nil, "password")} {
		if !strings.Contains(fmt.Sprint(err), "rotation of this secret is in progress") {
			t.Errorf("a change of the rotated field: %v", err)
		}
	}
	must(0, update(nil, "host"))
}
