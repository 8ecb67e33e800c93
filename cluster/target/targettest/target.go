package targettest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

// Subject is the rotation target under test, together with a server account whose credentials the
// target rotates.
type Subject struct {
	Kind   string
	Target target.Target
	Config map[string]string
	Admin  target.Value
	First  target.Value             // credentials that are valid when the test begins
	Login  func(target.Value) error // logs in to the server directly, bypassing the target
	Server Server

	Overlap bool // whether the old credentials stay valid until Retire is called
	// Through returns the options for connecting through a test proxy on the given port. If Through
	// is nil, the tests set the "port" option.
	Through func(config map[string]string, port int) map[string]string

	// External is set if the target changes credentials on a real server. The tests then expect
	// Login to reject invalid credentials, and expect Target.Fence to roll back an unfinished
	// rotation.
	External bool
	// Stride speeds up the integration tests. With a Stride of n, they inject a fault at only every
	// nth server response. If Stride is 0 or HIZO_TEST_ALL=1 is set, they inject a fault at every
	// response.
	Stride int

	// Sessionless is set if the server has no sessions that Target.Fence could terminate. A request
	// in flight may then still take effect after Fence has aborted the rotation.
	Sessionless bool
	// ServerGenerates is set if the server itself generates the new credentials during
	// Target.Stage. They are valid from then on, so Target.Apply need not call the server.
	ServerGenerates bool
	// Count returns the number of credentials that the account has on the server. If
	// ServerGenerates is set, the tests use Count to detect credentials orphaned by a lost
	// response. Count may be nil.
	Count func(testing.TB) int
}

// Target runs the conformance tests for a rotation target. The start function must return a new
// account for each test. The accounts may share a server.
func Target(t *testing.T, start func(*testing.T) Subject) {
	like := start(t) // this subject is used only to decide which tests apply
	proxied, admin := like.Server.reached(), like.Admin != nil
	for _, test := range []struct {
		name    string
		f       func(*testing.T, *rotationTest)
		applies bool
	}{
		{"rotates", rotates, true},
		{"calls made twice", twice, true},
		{"calls at the same time", together, true},
		{"first value", first, admin || !like.External},
		{"late calls change nothing", late, true},
		{"abandoned", abandoned, true},
		{"responses lost in stage", lostInStage, proxied && like.ServerGenerates},
		{"responses lost in apply", lost(applying), proxied},
		{"responses lost in retire", lost(retiring), proxied},
		{"responses lost in fence", lost(fencing), proxied},
		{"another goes on beside a frozen caller", frozen, proxied},
		{"a frozen caller is fenced off", fencedOff, proxied},
		{"wrong administrator", wrongAdmin, proxied && admin},
		{"server down", down, proxied},
	} {
		if !test.applies {
			continue
		}
		t.Run(test.name, func(t *testing.T) {
			s := start(t)
			x := &rotationTest{Subject: s}
			x.addSecret(s.Admin)
			x.addSecret(s.First)
			test.f(t, x)
			x.check(t, s.Server.Log)
		})
	}
}

// through returns the options for connecting through the given proxy.
func (s Subject) through(config map[string]string, p *servertest.Proxy) map[string]string {
	if s.Through != nil {
		return s.Through(config, p.Port)
	}
	return p.Config(config)
}

// rotationTest runs calls against a Subject, and watches for leaked secrets.
type rotationTest struct {
	Subject
	leakDetector
}

// attempt begins a rotation attempt and calls Stage to generate the new value.
func (x *rotationTest) attempt(t *testing.T, old target.Value) target.Attempt {
	t.Helper()
	a := target.Attempt{ID: id(), Vault: "ml", Path: "db/train", Config: x.Config, Admin: x.Admin, Old: old}
	v, err := x.Target.Stage(t.Context(), a)
	if x.recordError(err) != nil {
		t.Fatal(err)
	}
	if maps.EqualFunc(v, old, secret.Bytes.Equal) {
		t.Fatal("the old value was staged again")
	}
	x.addSecret(v)
	a.New = v
	return a
}

// step is a named call of a Target method, such as Apply.
type step struct {
	name string
	call func(target.Target, context.Context, target.Attempt) error
}

var (
	apply  = step{"apply", target.Target.Apply}
	verify = step{"verify", target.Target.Verify}
	retire = step{"retire", target.Target.Retire}
	fence  = step{"fence", target.Target.Fence}

	// stage calls Stage and discards the value, to simulate a leader that fails before it commits
	// the result.
	stage = step{"stage", func(to target.Target, ctx context.Context, a target.Attempt) error {
		a.New = nil
		_, err := to.Stage(ctx, a)
		return err
	}}
)

// validatingStep returns the step that makes the new value valid on the server: Stage if the server
// generates the value, and Apply otherwise.
func (x *rotationTest) validatingStep() step {
	if x.ServerGenerates {
		return stage
	}
	return apply
}

// try runs one rotation step with the timeout `bound`, and returns its error.
func (x *rotationTest) try(t *testing.T, s step, a target.Attempt, bound time.Duration) error {
	t.Helper()
	return x.recordError(within(t, bound, func(ctx context.Context) error { return s.call(x.Target, ctx, a) }))
}

// do runs the steps in order, and fails the test if one returns an error.
func (x *rotationTest) do(t *testing.T, a target.Attempt, steps ...step) {
	t.Helper()
	for _, s := range steps {
		if err := x.try(t, s, a, callTimeout); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
	}
}

func (x *rotationTest) valid(t *testing.T, what string, v target.Value) {
	t.Helper()
	if err := x.Login(v); err != nil {
		t.Fatalf("%s does not log in: %v", what, err)
	}
}

func (x *rotationTest) rejected(t *testing.T, what string, v target.Value) {
	t.Helper()
	if x.External && v != nil && x.Login(v) == nil {
		t.Fatalf("%s still logs in", what)
	}
}

// notApplied checks that the server rejects the attempt's new value before Apply. Server-generated
// values are valid immediately, so the check is skipped for them.
func (x *rotationTest) notApplied(t *testing.T, a target.Attempt) {
	t.Helper()
	if !x.ServerGenerates {
		x.rejected(t, "a staged value", a.New)
	}
}

func rotates(t *testing.T, x *rotationTest) {
	if err := x.Target.Check(x.Config); err != nil {
		t.Fatal(err)
	}
	old := x.First
	if x.try(t, verify, target.Attempt{ID: id(), Vault: "ml", Path: "db/train", Config: x.Config, Admin: x.Admin},
		callTimeout) == nil {
		t.Fatal("no value at all is verified")
	}
	for range 3 {
		a := x.attempt(t, old)
		x.notApplied(t, a)
		x.valid(t, "the old value, after stage", old)
		x.do(t, a, apply, verify)
		x.valid(t, "the new value", a.New)
		if x.Overlap {
			x.valid(t, "the old value, after apply", old)
		}
		x.do(t, a, retire)
		x.valid(t, "the new value, after retire", a.New)
		x.rejected(t, "the old value, after retire", old)
		x.do(t, target.Attempt{ID: a.ID, Config: a.Config, Admin: a.Admin, New: a.New}, verify)
		old = a.New
	}
}

func twice(t *testing.T, x *rotationTest) {
	a := x.attempt(t, x.First)
	x.do(t, a, apply, apply, verify, apply, verify, verify, retire, retire)
	x.valid(t, "the new value", a.New)
	x.rejected(t, "the old value", x.First)
	// Repeat the calls, as a new leader would if the previous leader failed before it committed
	// their results.
	x.do(t, a, verify, retire)
	x.valid(t, "the new value", a.New)
	x.rejected(t, "the old value", x.First)
}

func together(t *testing.T, x *rotationTest) {
	a := x.attempt(t, x.First)
	for _, s := range []step{apply, retire} {
		done := make(chan error)
		for range 4 {
			go func() { done <- x.try(t, s, a, callTimeout) }()
		}
		for range 4 {
			<-done // concurrent calls may fail; the leader would retry them
		}
		x.do(t, a, s)
		x.valid(t, "the new value, after "+s.name, a.New)
	}
	x.rejected(t, "the old value", x.First)
}

// first tests the first rotation of a secret, when there is no old value.
func first(t *testing.T, x *rotationTest) {
	config := make(map[string]string)
	for k, v := range x.Config {
		config[k] = v
	}
	if config["mode"] != "alternating" && x.First["username"].Len() > 0 {
		config["username"] = string(x.First["username"].Reveal())
	}
	x.Config = config
	a := x.attempt(t, nil)
	x.do(t, a, apply, verify, retire)
	x.valid(t, "the first value", a.New)
}

// late tests that delayed calls from an earlier rotation do not break a later rotation. A former
// leader can send such calls when its process resumes after a pause.
func late(t *testing.T, x *rotationTest) {
	one := x.attempt(t, x.First)
	x.do(t, one, apply, verify, retire)
	two := x.attempt(t, one.New)
	x.do(t, two, apply, verify)
	for _, s := range []step{retire, apply, verify, retire} {
		_ = x.try(t, s, one, callTimeout) // the delayed call may fail; only the resulting credentials matter
		x.valid(t, "the newest value, after a late "+s.name, two.New)
	}
	x.do(t, two, retire)
	x.rejected(t, "the value between, after retire", one.New)
	for _, s := range []step{apply, retire, apply} {
		_ = x.try(t, s, one, callTimeout)
		x.valid(t, "the newest value, after a late "+s.name, two.New)
		x.rejected(t, "the value between, after a late "+s.name, one.New)
		x.rejected(t, "the first value, after a late "+s.name, x.First)
	}
	three := x.attempt(t, two.New)
	x.do(t, three, apply, verify)
	_ = x.try(t, apply, one, callTimeout)
	_ = x.try(t, retire, one, callTimeout)
	_ = x.try(t, apply, two, callTimeout)
	_ = x.try(t, retire, two, callTimeout)
	x.valid(t, "the third value", three.New)
	x.do(t, three, retire)
	x.valid(t, "the third value", three.New)
	x.rejected(t, "the second value", two.New)
}

// abandoned tests aborting a rotation with Fence after each of Stage, Apply and Verify.
func abandoned(t *testing.T, x *rotationTest) {
	for _, steps := range [][]step{{}, {apply}, {apply, verify}} {
		a := x.attempt(t, x.First)
		x.do(t, a, steps...)
		x.do(t, a, fence, fence)
		x.valid(t, "the old value, after fence", x.First)
		x.rejected(t, "a value that was abandoned", a.New)
		if x.External {
			if err := x.try(t, verify, a, callTimeout); err == nil || !errors.Is(err, target.ErrPermanent) {
				t.Fatalf("verify of a value that was abandoned: %v", err)
			}
			x.do(t, target.Attempt{ID: a.ID, Config: a.Config, Admin: a.Admin, New: x.First}, verify)
		}
		// simulate an Apply call that arrives after the rotation was aborted
		_ = x.try(t, apply, a, callTimeout)
		x.valid(t, "the old value, after a late apply", x.First)
		b := x.attempt(t, x.First)
		x.do(t, b, apply, verify, fence)
	}
	bare := target.Attempt{ID: id(), Vault: "ml", Path: "db/train", Config: x.Config, Admin: x.Admin, Old: x.First}
	x.do(t, bare, fence) // Fence must succeed even if Stage was never called
	a := x.attempt(t, x.First)
	x.do(t, a, apply, verify, retire)
	x.valid(t, "the next value", a.New)
	x.rejected(t, "the old value", x.First)
}

// losing describes a test scenario in which a server response is lost. It holds the step to
// interrupt, the steps to run first, and a function that checks the result.
type losing struct {
	call   step
	before []step
	after  func(*testing.T, *rotationTest, target.Attempt)
}

var (
	applying = losing{
		apply, nil, func(t *testing.T, x *rotationTest, a target.Attempt) { x.valid(t, "the new value", a.New) },
	}
	retiring = losing{retire, []step{apply, verify}, func(t *testing.T, x *rotationTest, a target.Attempt) {
		x.valid(t, "the new value", a.New)
		x.rejected(t, "the old value", a.Old)
	}}
	fencing = losing{fence, []step{apply}, func(t *testing.T, x *rotationTest, a target.Attempt) {
		x.valid(t, "the old value", a.Old)
		x.rejected(t, "the value that was abandoned", a.New)
	}}
)

// lost returns a test for lost server responses. For each response in turn, the test cuts the
// connection at that response and then retries the call.
func lost(l losing) func(*testing.T, *rotationTest) {
	return func(t *testing.T, x *rotationTest) {
		old := x.First
		forEachResponse(t, x.Server, x.Stride, func(proxy *servertest.Proxy, n int) bool {
			a := x.attempt(t, old)
			x.do(t, a, l.before...)
			through := a
			through.Config = x.through(a.Config, proxy)
			cut := proxy.Cut(n)
			err := x.try(t, l.call, through, callTimeout)
			met := isClosed(cut)
			proxy.Thaw()
			if err != nil {
				checkTargetError(t, err, x.Kind)
				if !met || errors.Is(err, target.ErrPermanent) {
					t.Fatalf("response %d lost: %v", n, err)
				}
			}
			x.do(t, a, l.call)
			l.after(t, x, a)
			if l.call.name != fence.name {
				x.do(t, a, verify, retire)
				x.valid(t, "the new value", a.New)
				x.rejected(t, "the old value", a.Old)
				old = a.New
			}
			return met
		})
	}
}

// lostInStage calls Stage repeatedly, and cuts the connection at a different server response each
// time. It checks that the next rotation leaves no unused credentials on the server.
func lostInStage(t *testing.T, x *rotationTest) {
	old := x.First
	forEachResponse(t, x.Server, x.Stride, func(proxy *servertest.Proxy, n int) bool {
		cut := proxy.Cut(n)
		through := target.Attempt{
			ID: id(), Vault: "ml", Path: "db/train", Config: x.through(x.Config, proxy), Admin: x.Admin, Old: old,
		}
		err := x.try(t, stage, through, callTimeout)
		met := isClosed(cut)
		proxy.Thaw()
		if err != nil && (!met || errors.Is(err, target.ErrPermanent)) {
			t.Fatalf("response %d lost: %v", n, err)
		}
		x.valid(t, "the old value", old)
		a := x.attempt(t, old)
		x.do(t, a, apply, verify, retire)
		x.valid(t, "the new value", a.New)
		x.rejected(t, "the old value", old)
		if x.Count != nil && x.Count(t) != 1 {
			t.Fatalf("response %d lost: the account has %d values after the next rotation", n, x.Count(t))
		}
		old = a.New
		return met
	})
}

// frozen checks that a second caller can finish a rotation while the first caller's Apply is
// stalled with its connection open. It stalls Apply at each server response in turn.
func frozen(t *testing.T, x *rotationTest) {
	freezing(t, x, (*servertest.Proxy).Freeze, func(t *testing.T, a target.Attempt, thaw func()) target.Value {
		x.do(t, a, apply, verify)
		thaw()
		x.valid(t, "the new value, with the other caller awake again", a.New)
		x.do(t, a, retire)
		return a.New
	})
}

// fencedOff checks that a second caller can abort a rotation while the first caller's Apply is
// stalled. It stalls Apply at each response and at each request in turn.
func fencedOff(t *testing.T, x *rotationTest) {
	old := givingUp(t, x, (*servertest.Proxy).Freeze)
	x.First = old
	if !x.Sessionless {
		givingUp(t, x, (*servertest.Proxy).FreezeRequest)
	}
}

func givingUp(t *testing.T, x *rotationTest, freeze freezer) target.Value {
	return freezing(t, x, freeze, func(t *testing.T, a target.Attempt, thaw func()) target.Value {
		x.do(t, a, fence)
		thaw()
		x.valid(t, "the old value", a.Old)
		x.rejected(t, "the value that was abandoned", a.New)
		b := x.attempt(t, a.Old)
		x.do(t, b, apply, verify, retire)
		x.valid(t, "the next value", b.New)
		return b.New
	})
}

// freezing runs Apply repeatedly, and stalls it at a different server response each time. During
// each stall it calls `meanwhile`, which returns the credentials that must be valid afterward.
func freezing(
	t *testing.T, x *rotationTest, freeze freezer, meanwhile func(*testing.T, target.Attempt, func()) target.Value,
) target.Value {
	old := x.First
	forEachResponse(t, x.Server, x.Stride, func(proxy *servertest.Proxy, n int) bool {
		a := x.attempt(t, old)
		through := a
		through.Config = x.through(a.Config, proxy)
		frozen := freeze(proxy, n)
		err := x.recordError(until(t, frozen, func(ctx context.Context) error { return x.Target.Apply(ctx, through) }))
		met := isClosed(frozen)
		// err can be nil even though the proxy froze the connection. That happens if only the final
		// disconnect was frozen, because Apply does not wait for it.
		if err != nil {
			if !met || !errors.Is(err, context.Canceled) {
				t.Fatalf("frozen at response %d: %v", n, err)
			}
			checkTargetError(t, err, x.Kind)
		}
		old = meanwhile(t, a, proxy.Thaw)
		x.valid(t, fmt.Sprintf("the value, frozen at response %d", n), old)
		return met
	})
	return old
}

func wrongAdmin(t *testing.T, x *rotationTest) {
	a := x.attempt(t, x.First)
	wrong, empty := a, a
	wrong.Admin, empty.Admin = target.Value{}, target.Value{}
	for name, b := range a.Admin {
		if name == "username" {
			wrong.Admin[name], empty.Admin[name] = b, b
		} else {
			wrong.Admin[name] = secret.Copy([]byte("wrong-administrator-password"))
		}
	}
	x.addSecret(wrong.Admin)
	for _, s := range []step{x.validatingStep(), retire, fence} {
		if s.name == retire.name && !x.Overlap {
			continue // the server holds only one value at a time, so Retire has nothing to revoke
		}
		err := x.try(t, s, wrong, callTimeout)
		if err == nil || errors.Is(err, target.ErrPermanent) {
			t.Fatalf("%s with a wrong administrator: %v", s.name, err)
		}
		checkTargetError(t, err, x.Kind)
		x.valid(t, "the old value", x.First)
		x.notApplied(t, a)
	}
	if err := x.try(t, x.validatingStep(), empty, callTimeout); !errors.Is(err, target.ErrPermanent) {
		t.Fatalf("apply with an administrator without password: %v", err)
	}
	x.do(t, a, apply, verify, retire)
	x.valid(t, "the new value", a.New)
}

func down(t *testing.T, x *rotationTest) {
	a := x.attempt(t, x.First)
	for _, s := range []step{x.validatingStep(), verify, retire, fence} {
		if s.name == retire.name && !x.Overlap {
			continue
		}
		x.Server.Stop(t)
		err := x.try(t, s, a, callTimeout)
		x.Server.Start(t)
		if err == nil || errors.Is(err, target.ErrPermanent) {
			t.Fatalf("%s without a server: %v", s.name, err)
		}
		checkTargetError(t, err, x.Kind)
		if s.name == apply.name {
			x.do(t, a, apply)
		} else {
			x.valid(t, "the new value, after a restart of the server", a.New)
		}
	}
	x.do(t, a, apply, verify, retire)
	x.valid(t, "the new value", a.New)
	x.rejected(t, "the old value", x.First)
}
