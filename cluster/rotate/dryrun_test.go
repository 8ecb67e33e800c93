package rotate_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/redis"
	"github.com/hizo/hizo/cluster/target/webhook"
	"github.com/hizo/hizo/fsm"
)

func optionsOf(text string) fsm.TargetOptions {
	m := map[string]string{}
	for option := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(option, "=")
		m[name] = value
	}
	return fsm.NewTargetOptions(m)
}

func withOptions(text string) func(*fsm.Rotation) {
	return func(r *fsm.Rotation) { r.Options = optionsOf(text) }
}

// locatedAccount is a fake account whose options name servers like those of a real target.
type locatedAccount struct {
	*account
	like target.Target
}

func (l locatedAccount) Destinations(config map[string]string) []string {
	return target.Destinations(l.like, config)
}

// Only the servers that a rotation connects to are compared. Other names are neither limited in number
// nor checked against the allowlist, so a team could use them to query the leader's DNS.
func TestAdministratorCheckComparesOnlyDestinations(t *testing.T) {
	for _, c := range []struct {
		kind, own, other string
		delegated, same  bool
	}{
		{"redis", "host=localhost:7", "host=127.0.0.1:7", false, true},
		{"redis", "host=localhost:7", "host=127.0.0.1:7", true, false},
		{"redis", "host=LOCALHOST:7", "host=localhost:7", true, true},
		{"redis", "host=localhost:7 ignore=localhost:7", "host=127.0.0.1:7", false, false},
		{"redis", "host=localhost:7", "host=127.0.0.1:7 ignore=127.0.0.1:7", false, false},
		{"redis", "sentinels=127.0.0.1 master=a", "sentinels=127.0.0.1:26379 master=a", false, true},
		{"redis", "sentinels=127.0.0.1 master=a", "sentinels=127.0.0.1 master=b", false, false},
		{"webhook", "url=https://127.0.0.1/a", "url=https://127.0.0.1:443/b", false, true},
		{"webhook", "url=https://127.0.0.1/,localhost", "url=https://127.0.0.2/,127.0.0.1", false, false},
	} {
		w, s := newFixture(t), newAccount("first")
		w.putFields("db", loginOf("rotator", "first"))
		w.putFields("admin", loginOf("rotator", "first"))
		w.set("other", c.kind, withOptions(c.other+" admin=ml/admin"))
		w.set("db", c.kind, withOptions(c.own))
		if c.delegated {
			w.delegate(10) // with an empty allowlist
		}
		e := engine(map[string]target.Target{
			"redis": locatedAccount{s, redis.New()}, "webhook": locatedAccount{s, webhook.New(target.Guard{})},
		})
		found, err := e.DryRun(t.Context(), leader{fixture: w}, w.rotation("db"))
		if err != nil || strings.Contains(fmt.Sprint(found), "rotate ml/admin instead") != c.same {
			t.Errorf("%+v: %v, %v", c, found, err)
		}
	}
}

func TestSharedAdministratorIsNotRotated(t *testing.T) {
	for _, c := range []struct {
		user, options string
		want          fsm.RotationState
	}{
		{"rotator", "host=127.0.0.1", fsm.RotationAbandoned},
		{"rotator", "host=127.0.0.9,localhost:5432 admin=ml/root", fsm.RotationAbandoned},
		{"train", "host=127.0.0.1 admin=ml/root roles=train,rotator", fsm.RotationAbandoned},
		{"rotator_b", "host=127.0.0.1", fsm.RotationAbandoned},
		{"rotator", "host=127.0.0.1 description=keys", fsm.RotationRetired},
		{"train", "host=127.0.0.1", fsm.RotationRetired},
		{"rotator", "host=127.0.0.1 port=5433", fsm.RotationRetired},
		{"rotator", "host=127.0.0.9", fsm.RotationRetired},
	} {
		t.Run(c.user+" "+c.options, func(t *testing.T) {
			w, s := newFixture(t), newAccount("first")
			w.real = true
			w.putFields("db", loginOf(c.user, "first"))
			w.putFields("admin", loginOf("rotator", "another"))
			w.putFields("root", loginOf("root", "root"))
			w.set("other", "postgresql", withOptions("host=127.0.0.1 admin=ml/admin"))
			w.set("admin", "postgresql", withOptions("host=127.0.0.1 admin=ml/root roles=rotator,rotator_b"))
			w.set("db", "postgresql", withOptions(c.options))
			w.elect(engine(map[string]target.Target{"postgresql": locatedAccount{s, postgres.New()}}))
			w.must(w.do(&fsm.RotationReset{Vault: "ml", Path: "db"}))
			w.await("the end", func() bool { return len(w.history("db")) == 1 })
			w.ended(c.want)
			if why := w.history("db")[0].Detail; c.want == fsm.RotationAbandoned &&
				(len(s.recordedCalls()) > 0 || !strings.Contains(why, "rotate ml/admin instead")) {
				t.Errorf("calls %v, reason %q", s.recordedCalls(), why)
			}
			w.must(w.do(&fsm.RotationRun{Vault: "ml", Path: "admin"}))
			w.await("the administrator's own rotation", func() bool { return len(w.history("admin")) == 1 })
			if h := w.history("admin")[0]; h.State != fsm.RotationRetired {
				t.Errorf("%+v", h)
			}
		})
	}
}

func (onePassword) DryRun(context.Context, target.Attempt) target.Report {
	return target.Report{Gap: 30 * time.Millisecond}
}

func TestDryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newFixture(t), newAccount("first")
		w.put("db", "password", "first")
		w.put("admin", "password", "root")
		w.lose = func(fsm.Body) (error, bool) { time.Sleep(5 * time.Millisecond); return nil, false }
		e := engine(map[string]target.Target{"plain": s, "single": onePassword{s}})
		try := func(want string, uses int) {
			t.Helper()
			before := len(w.actions(rotate.ActionUse))
			found, err := e.DryRun(t.Context(), leader{fixture: w}, w.rotation("db"))
			if used := len(w.actions(rotate.ActionUse)) - before; err != nil ||
				!strings.Contains(fmt.Sprint(found), want) || used != uses {
				t.Errorf("%v, %v, %d values on record; want %q and %d", found, err, used, want, uses)
			}
		}
		w.set("db", "plain", nil)
		try("not checked addresses, privileges", 1)
		w.set("db", "single", withOptions("admin=ml/admin"))
		try(" 50ms", 2)
		w.set("db", "single", func(r *fsm.Rotation) { r.Wait = true })
		try("warning waiting for consumers can't", 1)
		w.set("db", "single", withOptions("admin=ml/none"))
		try("fails a value that it needs is missing", 0)
		forged := w.rotation("db")
		forged.Options = optionsOf("host=db.example.net")
		w.must(w.do(&fsm.RotationSet{Rotation: forged}))
		try("fails the schedule was changed outside", 0)
		if len(s.recordedCalls()) > 0 {
			t.Errorf("calls: %v", s.recordedCalls())
		}
	})
}

func TestDefaultsAreForNewRotations(t *testing.T) {
	const server = "host=db admin=ml/admin "
	e := engine(map[string]target.Target{"postgresql": postgres.New()})
	for _, c := range []struct{ stored, given, want string }{
		{"", "roles=a,b", "mode=alternating roles=a,b"},
		{"length=20", "length=30", "length=30"},
		{"length=20", "roles=a,b", "mode=alternating roles=a,b"},
		{"mode=alternating roles=a,b", "", "mode=alternating roles=a,b"},
	} {
		w := newFixture(t)
		if c.stored != "" {
			w.set("db", "postgresql", withOptions(server+c.stored))
		}
		got, err := e.Complete(t.Context(), leader{fixture: w}, fsm.Rotation{
			Vault: "ml", Path: "db", Target: "postgresql", Options: optionsOf(server + c.given),
		})
		if err != nil || !maps.Equal(got, optionsOf(server+c.want).Map()) {
			t.Errorf("%+v: %v, %v", c, got, err)
		}
	}
}
