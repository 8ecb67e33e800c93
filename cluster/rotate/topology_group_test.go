package rotate_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
)

// This file has the helpers that the Redis and MariaDB topology tests share.

type groupServer interface {
	comparable
	Config() map[string]string
	Login(user, password string) error
	Stop(testing.TB)
	Start(testing.TB)
}

// group is a test topology of several servers, with a dedicated account and administrator.
type group[S groupServer] struct {
	topology
	t             *testing.T
	servers       []S
	down          map[S]bool
	user, rotator string
}

// newGroup returns a group whose target options name only the first server. The caller creates the
// account and the administrator, both with the password "first".
func newGroup[S groupServer](t *testing.T, kind target.Target, servers []S) *group[S] {
	id := rand.Text()[:8]
	g := &group[S]{t: t, servers: servers, down: map[S]bool{}, user: "train_" + id, rotator: "rotator_" + id}
	g.target, g.options, g.admin, g.first = kind, servers[0].Config(), loginOf(g.rotator, "first"), loginOf(g.user,
		"first")
	g.login = func(v target.Value) (errs []error) {
		for _, s := range g.servers {
			if !g.down[s] {
				errs = append(errs, s.Login(string(v["username"].Reveal()), password(v)))
			}
		}
		return errs
	}
	t.Cleanup(g.startAll)
	return g
}

func (g *group[S]) name(option string, servers ...S) {
	var all []string
	for _, s := range servers {
		all = append(all, servertest.Host+":"+s.Config()["port"])
	}
	g.options[option] = strings.Join(all, ",")
}

func (g *group[S]) stop(s S) {
	s.Stop(g.t)
	g.down[s] = true
}

func (g *group[S]) startAll() {
	for s := range g.down {
		s.Start(g.t)
	}
	clear(g.down)
}

func (g *group[S]) attempt() target.Attempt {
	return target.Attempt{Vault: "ml", Path: "db", Config: g.options, Admin: g.admin, Old: g.first}
}

// finds checks that a dry run reports a finding with the given result and text, and no more severe
// finding.
func (g *group[S]) finds(result target.Result, text string) {
	g.t.Helper()
	dryRunner, ok := g.target.(target.DryRunner)
	if !ok {
		g.t.Error("the target has no dry run")
		return
	}
	findings, found := dryRunner.DryRun(g.t.Context(), g.attempt()).Findings, false
	for _, f := range findings {
		found = found || f.Result == result && strings.Contains(f.Text, text)
		if f.Result == target.Failed && result != target.Failed ||
			f.Result == target.Warning && result == target.Passed {
			g.t.Errorf("the dry run finds %v", f)
		}
	}
	if !found {
		g.t.Errorf("no finding %q with %q: %v", result, text, findings)
	}
}

// rejected checks that both the dry run and the rotation fail with the given reason.
func (g *group[S]) rejected(reason string) {
	g.t.Helper()
	g.finds(target.Failed, reason)
	g.rejection = reason
	g.run(g.t)
}

// stageFails checks that Stage fails with the given reason, and does not report a wrong password.
func (g *group[S]) stageFails(reason string) {
	g.t.Helper()
	g.finds(target.Failed, reason)
	if _, err := g.target.Stage(g.t.Context(), g.attempt()); !strings.Contains(fmt.Sprint(err), reason) ||
		errors.Is(err, target.ErrRejected) {
		g.t.Errorf("stage: %v, want %q", err, reason)
	}
}

// resets checks the case where the stored password does not match the server's. Rotation must fail
// until a user requests a reset.
func (g *group[S]) resets() {
	g.first = loginOf(g.user, "wrong")
	g.finds(target.Failed, "--reset")
	a := g.attempt()
	if _, err := g.target.Stage(g.t.Context(), a); !errors.Is(err, target.ErrRejected) ||
		!errors.Is(err, target.ErrPermanent) {
		g.t.Errorf("stage with a wrong value: %v", err)
	}
	a.Reset = true
	g.rotate(a)
}

// ownAccount checks that the administrator's own account can be rotated only if the secret being
// rotated is also the rotation's admin secret.
func (g *group[S]) ownAccount() {
	g.first = g.admin
	g.rejected("is the administrator's account")
	g.options[target.OptionAdmin] = "ml/db"
	g.rotate(g.attempt())
}

// rotate runs the steps of one rotation directly on the target, without the engine.
func (g *group[S]) rotate(a target.Attempt) {
	g.t.Helper()
	ctx := g.t.Context()
	var err error
	a.New, err = g.target.Stage(ctx, a)
	g.must(err, g.target.Apply(ctx, a), g.target.Verify(ctx, a), g.target.Retire(ctx, a))
	g.must(g.login(a.New)...)
}

func (g *group[S]) must(errs ...error) {
	g.t.Helper()
	if err := errors.Join(errs...); err != nil {
		g.t.Fatal(err)
	}
}

// lease creates a user whose password is "first".
func (g *group[S]) lease(users target.Users) target.User {
	g.t.Helper()
	u := target.User{
		Name: "hizo_" + rand.Text(), Password: g.first["password"], Expires: time.Now().Add(time.Hour),
		Config: g.options, Admin: g.admin,
	}
	g.must(users.Create(g.t.Context(), u))
	return u
}

// drops checks that Drop returns want, and that no running server accepts the user's login
// afterward.
func (g *group[S]) drops(users target.Users, u target.User, want error) {
	g.t.Helper()
	if err := users.Drop(g.t.Context(), u); !errors.Is(err, want) {
		g.t.Errorf("drop: %v, want %v", err, want)
	}
	for i, err := range g.login(loginOf(u.Name, "first")) {
		if err == nil {
			g.t.Errorf("the lease has ended, and server %d lets its user in", i+1)
		}
	}
}
