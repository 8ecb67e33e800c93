package rotate_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

func loginOf(user, password string) target.Value {
	return target.Value{"username": secret.Copy([]byte(user)), "password": secret.Copy([]byte(password))}
}

// pgTopology is a test topology with dedicated roles, on a PostgreSQL server that other tests may
// share.
type pgTopology struct {
	topology
	role, next string // the role in use, and the one that gets the next password
	ports      []int  // ports of the servers that jobs log in to
}

var pgRoles atomic.Int64

// startPrimary starts a PostgreSQL server with a least-privilege administrator.
func startPrimary(t *testing.T) *servertest.Postgres {
	pg := servertest.StartPostgres(t)
	pg.CreateRotator(t, "rotator", "rotator")
	return pg
}

func newPgTopology(t *testing.T, pg *servertest.Postgres, mode string) *pgTopology {
	role := fmt.Sprint("train", pgRoles.Add(1))
	pg.Exec(t, "CREATE ROLE "+role+" LOGIN PASSWORD 'first'", "CREATE ROLE "+role+"b LOGIN")
	pg.AllowRotation(t, "rotator", role, role+"b")
	l := &pgTopology{role: role, next: role, ports: []int{pg.Port}}
	l.topology = topology{
		target: postgres.New(), options: pg.Config(), admin: loginOf("rotator", "rotator"),
		first: loginOf(role, "first"),
	}
	if l.options["mode"] = mode; mode == "alternating" {
		l.next, l.options["roles"] = role+"b", role+","+role+"b"
	}
	l.login = func(v target.Value) (results []error) {
		for _, port := range l.ports {
			ctx, cancel := context.WithTimeout(t.Context(), servertest.Timeout)
			c, err := pgJob(ctx, port, v)
			if err == nil {
				err = c.Exec(ctx, "SELECT 1").Close()
				_ = c.Close(ctx) // the query has finished, so a close error is harmless
			}
			cancel()
			results = append(results, err)
		}
		return results
	}
	return l
}

// pgJob connects without TLS. Nodes connect with TLS, so pg_hba.conf can tell the two apart.
func pgJob(ctx context.Context, port int, v target.Value) (*pgconn.PgConn, error) {
	return pgconn.Connect(ctx, fmt.Sprintf("host=%s port=%d dbname=postgres sslmode=disable user=%s password=%s",
		servertest.Host, port, v["username"].Reveal(), password(v)))
}

// name sets a target option to the servers at the given ports, and makes jobs log in to those
// servers.
func (l *pgTopology) name(option string, ports ...int) {
	var list []string
	for _, port := range ports {
		if list = append(list, fmt.Sprint(servertest.Host, ":", port)); !slices.Contains(l.ports, port) {
			l.ports = append(l.ports, port)
		}
	}
	l.options[option] = strings.Join(list, ",")
}

// stops arranges for a server to stop when the rotation reaches the hook point named by the `at`
// argument, and to restart after a step has failed.
func (l *pgTopology) stops(t *testing.T, at string, port int, stop, start func(testing.TB)) {
	all := l.ports
	l.at = at
	l.trouble = func() {
		stop(t)
		l.ports = slices.DeleteFunc(slices.Clone(all), func(p int) bool { return p == port })
	}
	l.repair = func() { start(t); l.ports = all }
}

// inBothModes runs a topology test in both rotation modes: alternating between two roles, and with
// a single role. If shared is nil, it starts a new server for each mode.
func inBothModes(
	t *testing.T, shared *servertest.Postgres, name string, build func(*testing.T, *servertest.Postgres, *pgTopology),
) {
	for _, mode := range []string{"alternating", "single"} {
		t.Run(name+", "+mode, func(t *testing.T) {
			pg := shared
			if pg == nil {
				pg = startPrimary(t)
			}
			l := newPgTopology(t, pg, mode)
			build(t, pg, l)
			l.run(t)
		})
	}
}

// TestTopologyPostgreSQL is the only PostgreSQL topology test that runs without the -topologies
// flag. It uses a primary, a standby, a PgBouncer and its sidecar.
func TestTopologyPostgreSQL(t *testing.T) {
	pg := startPrimary(t)
	l := newPgTopology(t, pg, "alternating")
	l.name("host", pg.StartStandby(t).Port, pg.Port)
	l.companion(t, l.poolerWithFile(t, pg))
	l.run(t)
}

func TestTopologyPostgreSQLSettings(t *testing.T) {
	long(t)
	pg := startPrimary(t)
	pg.Exec(t, "CREATE ROLE shut_out", "CREATE ROLE certified", "CREATE DATABASE closed OWNER rotator",
		"REVOKE ALL ON DATABASE closed FROM PUBLIC")
	pg.HostRules(t, "hostssl all rotator all scram-sha-256", "hostssl all +shut_out all reject",
		"hostssl all +certified all scram-sha-256 clientcert=verify-ca")
	for _, c := range []struct{ name, statement, rejection string }{
		{"host rules shut the node out", "GRANT shut_out TO %s", "pg_hba.conf of"},
		{"a client certificate is needed", "GRANT certified TO %s", "client certificate"},
		{"the administrator lacks a privilege", "ALTER ROLE %s SUPERUSER", "permission denied"},
	} {
		inBothModes(t, pg, c.name, func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			pg.Exec(t, fmt.Sprintf(c.statement, l.next))
			l.rejection = c.rejection
		})
		inBothModes(t, pg, c.name+" after the checks", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			l.at, l.trouble, l.rejection = "before apply", func() {
				pg.Exec(t, fmt.Sprintf(c.statement, l.next))
			}, c.rejection
			l.unproven = l.next == l.role && strings.HasPrefix(c.statement, "GRANT")
		})
	}
	inBothModes(t, pg, "at the connection limit", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		held, err := pgJob(t.Context(), pg.Port, l.first)
		if err != nil {
			t.Fatal(err)
		}
		// the session exists only to use up the role's connection limit
		t.Cleanup(func() { _ = held.Close(context.Background()) })
		login := l.login
		// lift the connection limit only while the job logs in, so that the node's own logins
		// always hit the limit
		l.login = func(v target.Value) []error {
			pg.Exec(t, "ALTER ROLE "+l.role+" CONNECTION LIMIT -1")
			defer pg.Exec(t, "ALTER ROLE "+l.role+" CONNECTION LIMIT 1")
			return login(v)
		}
	})
	inBothModes(t, pg, "no permission on the administrator's database",
		func(_ *testing.T, _ *servertest.Postgres, l *pgTopology) {
			l.options["database"] = "closed"
		})
	inBothModes(t, pg, "the administrator in a second secret",
		func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			pg.Exec(t, "ALTER ROLE "+l.role+" SUPERUSER")
			l.admin, l.rejection = l.first, "the administrator's own account"
		})
	for _, at := range callPoints {
		inBothModes(t, pg, "the server stops "+at, func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			l.stops(t, at, pg.Port, pg.Stop, pg.Start)
		})
	}
}

func TestTopologyPostgreSQLStandbys(t *testing.T) {
	long(t)
	pg := startPrimary(t)
	standby := pg.StartStandby(t)
	for _, at := range []string{"before stage", "before apply", "before retire"} {
		inBothModes(t, pg, "replay pauses "+at, func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			standby.CatchUp(t, pg)
			l.name("verify_at", standby.Port)
			l.at = at
			l.trouble = func() {
				standby.Exec(t, "SELECT pg_wal_replay_pause()")
				pg.Exec(t, "CREATE TABLE "+l.role+" ()")
			}
			l.repair = func() { standby.Exec(t, "SELECT pg_wal_replay_resume()") }
		})
	}
	inBothModes(t, pg, "the standby stops", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		standby.CatchUp(t, pg)
		l.name("verify_at", standby.Port)
		l.stops(t, "before apply", standby.Port, standby.Stop, standby.Start)
	})
	t.Run("without an administrator", func(t *testing.T) {
		l := newPgTopology(t, pg, "single")
		standby.CatchUp(t, pg)
		l.name("host", standby.Port, pg.Port)
		l.admin = nil
		l.run(t)
	})
}

// The standby takes over from the primary, and the former primary never comes back.
func TestTopologyPostgreSQLFailOver(t *testing.T) {
	long(t)
	failOver := func(t *testing.T, pg *servertest.Postgres, l *pgTopology, at string) *servertest.Postgres {
		standby := pg.StartStandby(t)
		l.name("host", pg.Port, standby.Port)
		l.at, l.trouble = at, func() {
			pg.Stop(t)
			standby.Exec(t, "SELECT pg_promote()")
			l.ports = []int{standby.Port}
		}
		return standby
	}
	for _, at := range callPoints {
		inBothModes(t, nil, at, func(t *testing.T, pg *servertest.Postgres, l *pgTopology) { failOver(t, pg, l, at) })
	}
	inBothModes(t, nil, "the change is lost", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		standby := failOver(t, pg, l, "before verify")
		standby.Stop(t)
		promote := l.trouble
		l.ports, l.trouble = []int{pg.Port}, func() { pg.Stop(t); standby.Start(t); promote() }
	})
}
