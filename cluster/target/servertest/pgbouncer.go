package servertest

import (
	"fmt"
	"net"
	"strconv"
	"testing"

	"github.com/hizo/hizo/crypto/testenv"
)

// PgBouncer is a connection pooler. It accepts both TLS and plaintext connections, and uses the
// same certificate as its PostgreSQL server.
type PgBouncer struct {
	server
	AuthFile, PIDFile, CertFile, KeyFile string
}

// StartPgBouncer starts a pooler in front of the server's "postgres" database. The settings
// argument holds lines for the [pgbouncer] section, and the users argument is the content of
// auth_file.
func (s *Postgres) StartPgBouncer(t testing.TB, settings, users string) *PgBouncer {
	t.Helper()
	testenv.Integration(t, "pgbouncer")
	bin, err := program("pgbouncer", "pgbouncer", "/usr/sbin")
	must(t, err)
	a, err := accountFor("postgres")
	must(t, err)
	tpl, err := newTemplate("pgbouncer", a, func(t *template) error {
		return a.write(in(t.dir, "users"), []byte(users))
	})
	must(t, err)
	defer func() { must(t, tpl.supervisor.close()) }()
	b := &PgBouncer{CertFile: in(s.process.dir, "server.crt"), KeyFile: in(s.process.dir, "server.key")}
	inner, err := tpl.launch("pgbouncer", "KILL", func(dir string, port int) []string {
		b.AuthFile, b.PIDFile = in(dir, "users"), in(dir, "pid")
		must(t, a.write(in(dir, "ini"), fmt.Appendf(nil, `[databases]
postgres = host=%s port=%d
[pgbouncer]
%s
listen_addr = %s
listen_port = %d
unix_socket_dir =
auth_file = %s
pidfile = %s
client_tls_sslmode = allow
client_tls_cert_file = %s
client_tls_key_file = %s
`, Host, s.Port, settings, Host, port, b.AuthFile, b.PIDFile, b.CertFile, b.KeyFile)))
		return []string{bin, in(dir, "ini")}
	}, func(port int) error {
		c, err := net.Dial("tcp", net.JoinHostPort(Host, strconv.Itoa(port)))
		if err != nil {
			return err
		}
		return c.Close()
	})
	must(t, err)
	b.server = *inner
	b.CA = s.CA
	b.closeAfter(t)
	return b
}
