package rotate_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"sync/atomic"
	"testing"

	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
)

// recommended returns the nth code block in the given language from docs/guides/pgbouncer.md. The
// first block has n = 0.
func recommended(t *testing.T, language string, n int) string {
	text, err := os.ReadFile("../../docs/guides/pgbouncer.md")
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(string(text), -1)[n][1]
}

// poolerWithFile starts a PgBouncer whose auth_file has a copy of the role's password verifier.
// This PgBouncer keeps no open connections to PostgreSQL, so each query tests whether it can still
// log in to PostgreSQL.
func (l *pgTopology) poolerWithFile(t *testing.T, pg *servertest.Postgres) *servertest.PgBouncer {
	verifier := pg.Query(t, "SELECT rolpassword FROM pg_authid WHERE rolname = $1", l.role)[0]
	b := pg.StartPgBouncer(t, recommended(t, "ini", 1)+"server_lifetime = 0",
		fmt.Sprintf("%q %q\n\"rotator\" \"rotator\"\n", l.role, verifier))
	l.name("verify_at", b.Port)
	return b
}

// companion starts the sidecar that updates PgBouncer's auth_file. The sidecar drops all
// connections while the returned flag is set.
func (l *pgTopology) companion(t *testing.T, b *servertest.PgBouncer) (down *atomic.Bool) {
	l.admin["pgbouncer_key"], down = secret.Copy([]byte("the key of the companion")), new(atomic.Bool)
	c := &postgres.Companion{
		AuthFile: b.AuthFile, PIDFile: b.PIDFile, Roles: []string{l.role, l.next}, Key: l.admin["pgbouncer_key"],
		Report: func(string, error) {},
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if down.Load() {
			panic(http.ErrAbortHandler)
		}
		c.ServeHTTP(w, r)
	}))
	certificate, err := tls.LoadX509KeyPair(b.CertFile, b.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	s.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	s.StartTLS()
	t.Cleanup(s.Close)
	l.options["auth_file_at"] = s.Listener.Addr().String()
	return down
}

func TestTopologyPgBouncer(t *testing.T) {
	long(t)
	pg := startPrimary(t)
	pg.Exec(t, "CREATE ROLE pgbouncer LOGIN PASSWORD 'pooler'", recommended(t, "sql", 0))
	asking := pg.StartPgBouncer(t, recommended(t, "ini", 0), `"pgbouncer" "pooler"`+"\n")
	inBothModes(t, pg, "auth_query", func(_ *testing.T, _ *servertest.Postgres, l *pgTopology) {
		l.name("verify_at", asking.Port)
	})
	t.Run("an open connection goes on until its role is retired", func(t *testing.T) {
		l := newPgTopology(t, pg, "alternating")
		l.name("verify_at", asking.Port)
		open, err := pgJob(t.Context(), asking.Port, l.first)
		if err != nil {
			t.Fatal(err)
		}
		l.at, l.trouble = "before retire", func() {
			defer open.Close(t.Context())
			// force PgBouncer to log in to the server again
			pg.Query(t, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = $1", l.role)
			if err := open.Exec(t.Context(), "SELECT 1").Close(); err != nil {
				t.Error(err)
			}
		}
		l.run(t)
	})
	inBothModes(t, pg, "the pooler as host", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		l.options["port"], l.rejection = fmt.Sprint(l.poolerWithFile(t,
			pg).Port), "is a connection pooler: set option host"
		delete(l.options, "verify_at")
	})
	inBothModes(t, pg, "auth_file without a companion", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		l.poolerWithFile(t, pg)
		l.rejection = "option auth_file_at"
	})
	inBothModes(t, pg, "the pooler stops", func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
		b := l.poolerWithFile(t, pg)
		l.companion(t, b)
		l.stops(t, "before apply", b.Port, b.Stop, b.Start)
	})
	for _, at := range []string{"before stage", "before apply", "before retire"} {
		inBothModes(t, pg, "the companion stops "+at, func(t *testing.T, pg *servertest.Postgres, l *pgTopology) {
			down := l.companion(t, l.poolerWithFile(t, pg))
			l.at, l.trouble, l.repair = at, func() { down.Store(true) }, func() { down.Store(false) }
		})
	}
}
