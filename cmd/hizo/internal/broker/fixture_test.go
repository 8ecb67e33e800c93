package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cluster/target/servertest"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// stage is a test fixture: a broker with a workload, an upstream, a secret and a database user,
// which all have the same name.
type stage struct {
	*testing.T
	*Broker
	c     *apitest.Cluster
	pg    *servertest.Postgres
	name  string
	put   *hizov1.PutUpstreamRequest
	token atomic.Value // current token of the broker, as a string
	calls sync.RWMutex // locking it blocks new RPCs of the broker
	notes sync.Map     // its keys are the broker's messages
}

func newStage(t *testing.T, c *apitest.Cluster, pg *servertest.Postgres, n string) *stage {
	s := &stage{T: t, c: c, pg: pg, name: n}
	s.put = &hizov1.PutUpstreamRequest{
		Vault: "ml", Name: n, Kind: "postgresql", Secret: "ml/" + n, Options: pg.Config(),
	}
	pg.Exec(t, "CREATE USER "+n+" PASSWORD 'password-1'")
	s.store("password-1")
	s.putUpstream()
	s.token.Store(c.Workload("ml/"+n, "").Token)
	s.grant()
	cl := must(client.New(client.Config{Addrs: c.Addrs(), CA: c.CA, Token: func(context.Context) (string, error) {
		s.calls.RLock()
		defer s.calls.RUnlock()
		return s.token.Load().(string), nil
	}}))
	dir := t.TempDir()
	s.Broker = New(Config{
		Cluster: cl, Execution: "test", Dir: func() (string, error) { return dir, nil },
		Note: func(format string, args ...any) {
			t.Logf(format, args...)
			s.notes.Store(fmt.Sprintf(format, args...), true)
		},
	})
	t.Cleanup(func() {
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
		cl.Close()
	})
	return s
}

func (s *stage) putUpstream() { must(s.c.Engineer.Upstreams().PutUpstream(s.Context(), s.put)) }

func (s *stage) grant() {
	must(s.c.Engineer.Policies().PutPolicy(s.Context(), &hizov1.PutPolicyRequest{Name: s.name, Text: fmt.Sprintf(
		`permit(principal == Hizo::Workload::"ml/%s", action == Hizo::Action::"connect", resource == Hizo::Upstream::"ml/%[1]s");`, s.name)}))
}

func (s *stage) store(password string) {
	must(s.c.Engineer.Secrets().Put(s.Context(),
		&hizov1.PutRequest{Vault: "ml", Path: s.name, Fields: map[string][]byte{
			"username": []byte(s.name), "password": []byte(password),
		}}))
}

func (s *stage) alter(password string) { s.pg.Exec(s, "ALTER USER "+s.name+" PASSWORD '"+password+"'") }

func (s *stage) upstream() name.Upstream { return name.Upstream{Vault: "ml", Name: s.name} }

func (s *stage) resolve(field string) (string, error) {
	ref, err := name.ParseConnectReference(name.ConnectScheme + s.upstream().String() + "#" + field)
	if err != nil {
		return "", err
	}
	return s.Resolve(s.Context(), ref)
}

func (s *stage) field(field string) string { return must(s.resolve(field)) }

func (s *stage) noted(text string) bool {
	for note := range s.notes.Range {
		if strings.Contains(note.(string), text) {
			return true
		}
	}
	return false
}

func (s *stage) connect() (*pgconn.PgConn, error) { return pgconn.Connect(s.Context(), s.field("url")) }

// try opens a connection through the broker and closes it again.
func (s *stage) try() error {
	conn, err := s.connect()
	if err == nil {
		conn.Close(s.Context())
	}
	return err
}

// ask runs an SQL query and returns the first value of the result, or the text of the error.
func (s *stage) ask(conn *pgconn.PgConn, sql string) string {
	r := conn.ExecParams(s.Context(), sql, nil, nil, nil, nil).Read()
	if r.Err != nil || len(r.Rows) == 0 {
		return fmt.Sprint(r.Err)
	}
	return string(r.Rows[0][0])
}

func (s *stage) awaitEnd(conn *pgconn.PgConn) {
	s.c.Await(s.name+": the end of a connection", func() bool { return s.ask(conn, "select 1") != "1" })
}

func (s *stage) awaitState(holds func(*upstream) bool) {
	s.c.Await(s.name+": the broker's state", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return holds(s.upstreams[s.upstream()])
	})
}

// inUse lists the secret version that each consumer uses.
func (s *stage) inUse() string {
	var versions []uint32
	for _, k := range s.c.Leader().Store().Consumers("ml", s.name) {
		versions = append(versions, k.Version)
	}
	return fmt.Sprint(versions)
}

func (s *stage) awaitUse(want string) {
	s.c.Await(s.name+": consumers with the versions "+want, func() bool { return s.inUse() == want })
}

// records returns the detail texts of the workload's "connect" audit records from this run, oldest
// first.
func (s *stage) records() string {
	var rows []string
	for _, r := range must(s.c.Engineer.Audit().Search(s.Context(), &hizov1.SearchRequest{
		Principal: "workload/ml/" + s.name, Action: "connect",
	})).Records {
		if r.Reason == "test "+s.id {
			rows = slices.Insert(rows, 0, r.Detail)
		}
	}
	return strings.Join(rows, "|")
}

func (s *stage) equal(got, want any) {
	s.Helper()
	if got != want {
		s.Errorf("got %v, want %v", got, want)
	}
}

func (s *stage) has(got any, want string) {
	s.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		s.Errorf("got %v, want %q in it", got, want)
	}
}
