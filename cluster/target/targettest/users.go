package targettest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

// UsersSubject is a target.Users under test, with functions that inspect the users on the server.
type UsersSubject struct {
	Kind   string
	Users  target.Users
	Config map[string]string
	Admin  target.Value
	Server Server

	Login func(name, password string) error // logs in to the server
	Use   func(name, password string) error // runs an operation that the configured privileges allow
	Known func(testing.TB, string) bool     // reports whether the user exists on the server
	// Hold opens a session as the given user and keeps it open. The returned function fails if the
	// session no longer works.
	Hold func(t testing.TB, name, password string) func() error

	ServerExpires bool // whether the server itself rejects expired users
	Renews        bool // whether Users.Renew updates the user on the server, and so fails for a missing user
	Stride        int  // see Subject.Stride
}

// Users tests an implementation of target.Users.
func Users(t *testing.T, start func(*testing.T) UsersSubject) {
	for _, test := range []struct {
		name string
		f    func(*testing.T, *usersTest)
	}{
		{"creates and drops", createsAndDrops},
		{"dry run", dryRunLeavesNothing},
		{"drops what is in use", dropsUsed},
		{"time over", timeOver},
		{"renews", renews},
		{"rejects", rejects},
		{"responses lost in create", lostInCreate},
		{"responses lost in drop", lostInDrop},
		{"a frozen create is overtaken", overtaken},
		{"wrong administrator, users", wrongUsersAdmin},
		{"server down, users", usersDown},
	} {
		t.Run(test.name, func(t *testing.T) {
			m := &usersTest{UsersSubject: start(t)}
			m.addSecret(m.Admin)
			test.f(t, m)
			m.check(t, m.Server.Log)
		})
	}
}

// usersTest runs calls against a UsersSubject, and watches for leaked secrets.
type usersTest struct {
	UsersSubject
	leakDetector
}

// user returns a new user that does not exist on the server yet.
func (m *usersTest) user() target.User {
	u := target.User{ // the name is as long as that of a lease's user
		Name: "hizo_" + uuid.NewString()[:26], Password: secret.Copy([]byte("password-" + uuid.NewString())),
		Expires: time.Now().Add(time.Hour), Config: m.Config, Admin: m.Admin,
	}
	m.addSecret(target.Value{"password": u.Password})
	return u
}

// act is a call of a target.Users method, such as Create.
type act struct {
	name string
	call func(target.Users, context.Context, target.User) error
}

var (
	create = act{"create", target.Users.Create}
	renew  = act{"renew", target.Users.Renew}
	drop   = act{"drop", target.Users.Drop}
)

func (m *usersTest) try(t *testing.T, a act, u target.User) error {
	t.Helper()
	return m.recordError(within(t, callTimeout, func(ctx context.Context) error { return a.call(m.Users, ctx, u) }))
}

func (m *usersTest) do(t *testing.T, u target.User, acts ...act) {
	t.Helper()
	for _, a := range acts {
		if err := m.try(t, a, u); err != nil {
			t.Fatalf("%s: %v", a.name, err)
		}
	}
}

func (m *usersTest) works(t *testing.T, what string, u target.User) {
	t.Helper()
	if err := m.Use(u.Name, string(u.Password.Reveal())); err != nil {
		t.Fatalf("%s: the user is of no use: %v", what, err)
	}
}

func (m *usersTest) closed(t *testing.T, what string, u target.User) {
	t.Helper()
	if m.Login(u.Name, string(u.Password.Reveal())) == nil {
		t.Fatalf("%s: the user logs in", what)
	}
}

func (m *usersTest) gone(t *testing.T, what string, u target.User) {
	t.Helper()
	m.closed(t, what, u)
	if m.Known(t, u.Name) {
		t.Fatalf("%s: the server still knows the user", what)
	}
}

func createsAndDrops(t *testing.T, m *usersTest) {
	if err := m.Users.Check(m.Config); err != nil {
		t.Fatal(err)
	}
	u := m.user()
	m.do(t, u, drop) // dropping a user that does not exist yet must succeed
	m.gone(t, "before", u)
	m.do(t, u, create, create)
	m.works(t, "made twice", u)
	again := u
	again.Password = m.user().Password
	m.do(t, again, create)
	m.works(t, "with another password", again)
	m.closed(t, "the former password", u)
	other := m.user()
	m.do(t, other, create)
	m.do(t, again, drop, drop)
	m.gone(t, "dropped twice", again)
	m.works(t, "the other user", other)
	m.do(t, u, create)
	m.works(t, "made again", u)
	m.do(t, u, drop)
	m.do(t, other, drop)
	m.gone(t, "dropped at last", u)
}

func dryRunLeavesNothing(t *testing.T, m *usersTest) {
	u := m.user()
	m.do(t, u, act{"dry run", func(users target.Users, ctx context.Context, u target.User) error {
		return target.DryRunUser(ctx, users, u)
	}})
	m.gone(t, "after a dry run", u)
}

func dropsUsed(t *testing.T, m *usersTest) {
	u := m.user()
	m.do(t, u, create)
	var sessions []func() error
	for range 3 {
		sessions = append(sessions, m.Hold(t, u.Name, string(u.Password.Reveal())))
	}
	for i, works := range sessions {
		if err := works(); err != nil {
			t.Fatalf("session %d: %v", i, err)
		}
	}
	m.do(t, u, drop)
	m.gone(t, "dropped", u)
	for i, works := range sessions {
		if works() == nil {
			t.Fatalf("session %d outlived its user", i)
		}
	}
}

func timeOver(t *testing.T, m *usersTest) {
	if !m.ServerExpires {
		t.Skip("this server knows no such bound")
	}
	u := m.user()
	u.Expires = time.Now().Add(-time.Minute)
	m.do(t, u, create)
	m.closed(t, "past its time", u)
	m.do(t, u, drop)
	m.gone(t, "dropped", u)
}

func renews(t *testing.T, m *usersTest) {
	u := m.user()
	if err := m.try(t, renew, u); m.Renews && !errors.Is(err, target.ErrPermanent) {
		t.Fatalf("renew of a user that is not there: %v", err)
	}
	if m.Known(t, u.Name) {
		t.Fatal("renew has made a user")
	}
	if m.ServerExpires {
		u.Expires = time.Now().Add(-time.Minute)
	}
	m.do(t, u, create)
	u.Expires = time.Now().Add(time.Hour)
	m.do(t, u, renew, renew)
	m.works(t, "renewed", u)
	m.do(t, u, drop)
	m.gone(t, "dropped", u)
}

func rejects(t *testing.T, m *usersTest) {
	for _, name := range []string{
		"", `x"y`, "x y", "x`y", "x'; DROP ROLE postgres; --", "über", string(make([]byte, 64)),
	} {
		u := m.user()
		u.Name = name
		for _, a := range []act{create, renew, drop} {
			if err := m.try(t, a, u); !errors.Is(err, target.ErrPermanent) {
				t.Errorf("%s of a user %q: %v", a.name, name, err)
			}
		}
	}
	for _, option := range []string{"creation", "revocation", "rules"} {
		if m.Config[option] == "" {
			continue
		}
		for _, text := range []string{
			"{{password}}", "{{}}", "{{ name }}", "{{name", "name}}", "'{{name}}'", `"{{name}}"`,
		} {
			config := map[string]string{}
			for k, v := range m.Config {
				config[k] = v
			}
			config[option] += " " + text
			if m.Users.Check(config) == nil {
				t.Errorf("option %s may hold %s", option, text)
			}
		}
	}
	config := map[string]string{"no_such_option": "1"}
	for k, v := range m.Config {
		config[k] = v
	}
	if m.Users.Check(config) == nil {
		t.Error("an unknown option is accepted")
	}
}

func lostInCreate(t *testing.T, m *usersTest) {
	m.losing(t, create, nil, func(u target.User) {
		m.works(t, "made after all", u)
		m.do(t, u, drop)
		m.gone(t, "dropped", u)
	})
}

func lostInDrop(t *testing.T, m *usersTest) {
	m.losing(t, drop, []act{create}, func(u target.User) { m.gone(t, "dropped after all", u) })
}

func (m *usersTest) losing(t *testing.T, a act, before []act, after func(target.User)) {
	t.Helper()
	forEachResponse(t, m.Server, m.Stride, func(proxy *servertest.Proxy, n int) bool {
		u := m.user()
		m.do(t, u, before...)
		through := u
		through.Config = proxy.Config(u.Config)
		cut := proxy.Cut(n)
		err := m.try(t, a, through)
		met := isClosed(cut)
		proxy.Thaw()
		if err != nil {
			checkTargetError(t, err, m.Kind)
			if !met || errors.Is(err, target.ErrPermanent) {
				t.Fatalf("response %d lost: %v", n, err)
			}
		}
		m.do(t, u, a)
		after(u)
		return met
	})
}

// overtaken tests dropping a user while the Create call for that user is stalled. It stalls Create
// at each server response and at each request in turn.
func overtaken(t *testing.T, m *usersTest) {
	m.overtake(t, (*servertest.Proxy).Freeze)
	m.overtake(t, (*servertest.Proxy).FreezeRequest)
}

func (m *usersTest) overtake(t *testing.T, freeze freezer) {
	t.Helper()
	forEachResponse(t, m.Server, m.Stride, func(proxy *servertest.Proxy, n int) bool {
		u := m.user()
		through := u
		through.Config = proxy.Config(u.Config)
		frozen := freeze(proxy, n)
		err := m.recordError(until(t, frozen, func(ctx context.Context) error { return m.Users.Create(ctx, through) }))
		met := isClosed(frozen)
		// err can be nil even though the proxy froze the connection. That happens if only the final
		// disconnect was frozen, because Create does not wait for it.
		if err != nil {
			checkTargetError(t, err, m.Kind)
			if !met {
				t.Fatal(err)
			}
		}
		m.do(t, u, drop)
		m.gone(t, fmt.Sprintf("frozen at response %d, dropped", n), u)
		proxy.Thaw()
		m.gone(t, fmt.Sprintf("frozen at response %d, awake again", n), u)
		return met
	})
}

func wrongUsersAdmin(t *testing.T, m *usersTest) {
	u := m.user()
	wrong := u
	wrong.Admin = target.Value{
		"username": u.Admin["username"], "password": secret.Copy([]byte("wrong-administrator-password")),
	}
	m.addSecret(wrong.Admin)
	for _, a := range []act{create, drop} {
		if err := m.try(t, a, wrong); err == nil || errors.Is(err, target.ErrPermanent) {
			t.Fatalf("%s with a wrong administrator: %v", a.name, err)
		} else {
			checkTargetError(t, err, m.Kind)
		}
	}
	m.gone(t, "never made", u)
	wrong.Admin = nil
	if err := m.try(t, create, wrong); !errors.Is(err, target.ErrPermanent) {
		t.Fatalf("create without an administrator: %v", err)
	}
}

func usersDown(t *testing.T, m *usersTest) {
	u := m.user()
	m.do(t, u, create)
	m.Server.Stop(t)
	var errs []error
	for _, a := range []act{create, renew, drop} {
		errs = append(errs, m.try(t, a, u))
	}
	m.Server.Start(t)
	for _, err := range errs {
		if err == nil || errors.Is(err, target.ErrPermanent) {
			t.Fatalf("without a server: %v", err)
		}
		checkTargetError(t, err, m.Kind)
	}
	m.works(t, "after the server's restart", u)
	m.do(t, u, drop)
	m.gone(t, "dropped", u)
}

// DropsBesideHungServer checks that Drop ends a user's access while it waits for a hung server.
// The `option` argument names the option that lists that server, and `login` logs in as the user.
func DropsBesideHungServer(t *testing.T, users target.Users, u target.User, option string, login func() error) {
	t.Helper()
	if err := users.Create(t.Context(), u); err != nil || login() != nil {
		t.Fatalf("the user cannot log in: %v", err)
	}
	hung, err := net.Listen("tcp4", servertest.Host+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	u.Config = With(u.Config, option, strings.TrimPrefix(u.Config[option]+","+hung.Addr().String(), ","))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var dropping sync.WaitGroup
	defer dropping.Wait()
	defer cancel()
	dropping.Go(func() {
		if users.Drop(ctx, u) == nil {
			t.Error("Drop ignores the hung server")
		}
	})
	conn, err := hung.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var skipped atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, conn) // returns when Drop disconnects
		skipped.Store(true)
	}()
	for login() == nil && target.Pause(ctx) == nil {
		if skipped.Load() {
			break
		}
	}
	if skipped.Load() {
		t.Errorf("the user kept its access until Drop had skipped the server in option %s", option)
	}
}
