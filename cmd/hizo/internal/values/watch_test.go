package values_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/fsm"
)

func TestValueIsReplacedBeforeTheConsumerRegisters(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	train := c.Workload("ml/train",
		`permit(principal, action == Hizo::Action::"inject", resource == Hizo::Secret::"ml/db");`)
	want, err := values.ParseWant("PW", "hizo://ml/db#password")
	if err != nil {
		t.Fatal(err)
	}
	for _, replaced := range []bool{true, false} {
		src := values.NewCluster(values.Job{Execution: "test", Wants: []values.Want{want}, Consumer: true},
			train.Client, t.Logf)
		fetched, err := src.Fetch(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if replaced {
			c.Put("ml", "db", "password", "second")
		}
		held, err := src.Hold(t.Context(), fetched)
		if err != nil {
			t.Fatal(err)
		}
		if string(held.Values[0].Bytes.Reveal()) != "second" || (held != fetched) != replaced {
			t.Errorf("replaced: %t; the job starts with %v; fetched again: %t", replaced, held.Versions(),
				held != fetched)
		}
		if consumers := c.Leader().Store().Consumers("ml", "db"); len(consumers) != 1 || consumers[0].Version != 2 {
			t.Errorf("consumers: %+v", consumers)
		}
		if err := src.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLargestPipelineIsFetchedHeldAndWatched(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c.Vault("ml")
	train, req := c.Workload("ml/train", ""), &hizov1.SetVariablesRequest{Vault: "ml", Name: "train"}
	path := func(i int) string { return fmt.Sprintf("%s%03d", strings.Repeat("a-folder-of-secrets/", 7), i) }
	for i := range 512 {
		c.Put("ml", path(i), "f", fmt.Sprint("V", i))
		req.Set = append(req.Set, &hizov1.PipelineVariable{
			Name: fmt.Sprint("V", i), Reference: "hizo://ml/" + path(i) + "#f",
		})
	}
	must(c.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: "train", Identities: []string{"train"},
	}))
	must(c.Engineer.Pipelines().SetVariables(ctx, req))
	src := values.NewCluster(values.Job{Pipeline: true, Consumer: true}, train.Client, t.Logf)
	set, err := src.Fetch(ctx)
	must(nil, err)
	must(src.Hold(ctx, set))
	for _, want := range req.GetSet() {
		if v, _ := set.Get(want.GetName()); string(v.Bytes.Reveal()) != want.GetName() {
			t.Errorf("%s is %q", want.GetName(), v.Bytes.Reveal())
		}
	}
	must(nil, src.Await(ctx)) // the first event is the start of the pipeline watch
	c.Put("ml", path(511), "f", "new")
	must(nil, src.Await(ctx))
	must(nil, src.Close(ctx))
}

// If the cluster rejects the token and obtaining a new token then fails, the rejection must still
// be reported.
func TestRejectionOutlivesAFailingTokenSource(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{})
	for i, failure := range []error{errors.New("no JWT"), &client.Error{Reason: hizov1.ReasonRateLimited}} {
		session := c.User(fmt.Sprintf("u%d", i), "SecurityEngineer")
		var broken atomic.Bool
		cl, err := client.New(client.Config{
			Addrs: []string{c.Addr(c.Leader().ID)}, CA: c.CA, Token: func(context.Context) (string, error) {
				if broken.Load() {
					return "", failure
				}
				return session.Token, nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, err = range cl.Watch(ctx, client.WatchConfig{Injectable: true}) {
			if err == nil && !broken.Swap(true) {
				if _, err := session.Auth().Logout(ctx, &hizov1.LogoutRequest{}); err != nil {
					t.Fatal(err)
				}
			}
		}
		if !broken.Load() || !client.IsReason(err, hizov1.ReasonUnauthenticated) {
			t.Errorf("%v: the watch ended with %v", failure, err)
		}
	}
}

// fullDisks wraps a node to simulate full disks for one principal. Once the `principal` field is
// set, the node commits nothing for that principal.
type fullDisks struct {
	api.Node
	principal *atomic.Value
}

func (n fullDisks) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if n.principal.Load() == cmd.Principal {
		return fsm.Result{}, cluster.ErrDiskFull
	}
	return n.Node.Propose(ctx, cmd)
}

func (n fullDisks) ForwardRecord(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if n.principal.Load() == cmd.Principal {
		return fsm.Result{}, cluster.ErrDiskFull
	}
	return n.Node.ForwardRecord(ctx, cmd)
}

// While the cluster's disks are full, no watch can be opened or reopened. A job must still learn
// that its secret version was destroyed.
func TestDestroyedWhileNoWatchOpens(t *testing.T) {
	var rejected atomic.Value
	opts := apitest.Options{Wrap: func(_ string, n api.Node) api.Node { return fullDisks{n, &rejected} }}
	c := apitest.StartAny(t, opts)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	train := c.Workload("ml/train", `permit(principal, action == Hizo::Action::"inject", resource);`)
	var conns sync.Map
	cl, err := client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, Timeout: time.Second,
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err == nil {
				conns.Store(conn, nil)
			}
			return conn, err
		},
		Token: func(context.Context) (string, error) { return train.Token, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	want, _ := values.ParseWant("PW", "hizo://ml/db#password")
	want.Ref.Version = 1 // with a pinned version, Await returns at the start of each of the two watches
	sources := map[string]*values.Cluster{"opened": nil, "reopened": nil}
	for name := range sources {
		sources[name] = values.NewCluster(values.Job{Execution: "test", Wants: []values.Want{want}}, cl, t.Logf)
		defer sources[name].Close(ctx)
		if _, err := sources[name].Fetch(ctx); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		c.Await("the start of a watch", func() bool { return sources["reopened"].Await(ctx) == nil })
	}
	c.Put("ml", "db", "password", "second")
	if err := sources["reopened"].Await(ctx); err != nil {
		t.Fatalf("a new version can remove the pinned one, but caused no fetch: %v", err)
	}
	rejected.Store(train.Principal)
	for conn := range conns.Range {
		_ = conn.(net.Conn).Close()
	}
	if _, err := c.Engineer.Secrets().Destroy(ctx,
		&hizov1.ChangeVersionsRequest{Vault: "ml", Path: "db", Versions: []uint32{1}}); err != nil {
		t.Fatal(err)
	}
	for name, src := range sources {
		ctx, stop := context.WithCancel(ctx)
		denied := false
		for set := range values.Follow(ctx, src, false, t.Logf) {
			denied = client.IsReason(set.Denied, hizov1.ReasonDestroyed)
			stop()
		}
		if stop(); !denied {
			t.Errorf("the watch is %s: the value stays in use", name)
		}
	}
}

// If a watch breaks and the nodes reject every attempt to reopen it, Await must report that, so
// that Follow starts polling.
func TestWatchThatCannotBeReopened(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{})
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	train := c.Workload("ml/train", `permit(principal, action == Hizo::Action::"inject", resource);`)
	want, _ := values.ParseWant("PW", "hizo://ml/db#password")
	for _, reason := range []string{hizov1.ReasonOverloaded, hizov1.ReasonRateLimited, hizov1.ReasonBehind} {
		t.Run(reason, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var conns sync.Map
			var rejects atomic.Bool
			cl, err := client.New(client.Config{
				Addrs: c.Addrs(), CA: c.CA,
				Dial: func(ctx context.Context, addr string) (net.Conn, error) {
					conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
					if err == nil {
						conns.Store(conn, nil)
					}
					return conn, err
				},
				Token: func(context.Context) (string, error) {
					if rejects.Load() { // fails the call like a rejection by every node
						return "", &client.Error{Reason: reason}
					}
					return train.Token, nil
				},
			})
			if err != nil {
				t.Fatal(err)
			}
			defer cl.Close()
			want.Ref.Version = 1 // with a pinned version, Await returns at the start of each of the two watches
			src := values.NewCluster(values.Job{Execution: "test", Wants: []values.Want{want}}, cl, t.Logf)
			defer src.Close(ctx)
			if _, err := src.Fetch(ctx); errors.Join(err, src.Await(ctx), src.Await(ctx)) != nil {
				t.Fatal("the watches have not started", err)
			}
			rejects.Store(true)
			for conn := range conns.Range {
				_ = conn.(net.Conn).Close()
			}
			if err := src.Await(ctx); !client.IsReason(err, reason) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// While one source has an outage, a fetch still returns the changes and revocations of the others.
func TestFailedFetchDoesNotHideARevocation(t *testing.T) {
	c, ctx := apitest.StartAny(t, apitest.Options{}), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c.Vault("ml")
	c.Put("ml", "a", "A", "x")
	c.Put("ml", "b", "B", "x")
	train, pipelines := c.Workload("ml/train", ""), c.Engineer.Pipelines()
	must(pipelines.CreatePipeline(ctx,
		&hizov1.CreatePipelineRequest{Vault: "ml", Name: "train", Identities: []string{"train"}}))
	must(pipelines.SetVariables(ctx, &hizov1.SetVariablesRequest{Vault: "ml", Name: "train", Set: []*hizov1.PipelineVariable{
		{Name: "PW", Reference: "hizo://ml/a#A"},
		{Name: "*", Reference: "hizo://ml/a#*"}, {Name: "*", Reference: "hizo://ml/b#*"},
	}}))
	job := values.Job{Pipeline: true}
	for _, variable := range []string{"api", "other"} {
		want, err := values.ParseWant(variable, "hizo-connect://ml/"+variable)
		must(nil, err)
		job.Wants = append(job.Wants, want)
	}
	src := values.NewCluster(job, train.Client, t.Logf)
	failures := map[string]error{
		"ml/api": &client.Error{Reason: hizov1.ReasonTarget, Message: "the database is down"},
	}
	src.Broker = func(_ context.Context, ref name.ConnectReference) (string, error) {
		return "address", failures[ref.Upstream.String()]
	}
	expect := func(want string) {
		t.Helper()
		set, err := src.Fetch(ctx)
		got := fmt.Sprint(err)
		if partial, ok := errors.AsType[*values.PartialError](err); ok {
			got = fmt.Sprint(plain(partial.Set), partial.Set.Unavailable)
		} else if values.IsDenial(err) {
			got = "denied"
		}
		if set != nil || got != want {
			t.Errorf("got %s, want %s; complete: %t", got, want, set != nil)
		}
	}
	expect("map[A:x B:x PW:x other:address] [api]")
	c.Put("ml", "a", "A", "new")
	must(c.Engineer.Secrets().Destroy(ctx, &hizov1.ChangeVersionsRequest{Vault: "ml", Path: "a", Versions: []uint32{1}}))
	expect("map[A:new B:x PW:new other:address] [api]")
	must(pipelines.SetVariables(ctx, &hizov1.SetVariablesRequest{Vault: "ml", Name: "train", Unset: []string{"PW"}}))
	expect("map[A:new B:x other:address] [api]")
	failures["ml/other"] = &client.Error{Reason: hizov1.ReasonPermissionDenied}
	expect("denied")
	delete(failures, "ml/other")
	c.Put("ml", "b", "A", "x") // two fields of one name
	expect("denied")
}

func plain(set *values.Set) map[string]string {
	out := map[string]string{}
	for _, v := range set.Values {
		out[v.Name] = string(v.Bytes.Reveal())
	}
	return out
}
