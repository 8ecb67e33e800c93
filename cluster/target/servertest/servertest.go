// Package servertest starts real servers for tests, such as PostgreSQL, MariaDB and Redis. It uses
// the programs of Debian's packages. Each server has its own loopback port, directory and TLS
// certificate, and stops with the test.
//
//	db := servertest.StartPostgres(t)
//	db.Exec(t, `CREATE ROLE train LOGIN PASSWORD 'old'`)
//	config := db.Config()                                // a target's options: host, port, database, tls, ca
//	db.Stop(t); db.Start(t)                              // the same data on the same port again
//	strings.Contains(db.Log(t), password)                // the log contains every statement
//
// Tests that use a server other than PostgreSQL count as integration tests. If a server is not
// installed, its tests are skipped with a message that names the missing package (see package
// testenv).
//
// A server stops even if the test panics or is killed. Each server is the child of a shell that
// reads commands from the test process through a pipe. When the pipe closes, the shell stops the
// server and deletes the server's directory. The shell runs in its own process group, so Ctrl-C
// does not interrupt this cleanup.
//
// A server's initial data is created once per test binary, and then copied. So Redis and PostgreSQL
// start in about 0.1 s, and MariaDB in 0.5 s.
package servertest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport/freeport"
)

// Timeout is the time limit for every wait in this package. It is long, because machines that run
// many tests at once are slow.
const Timeout = 60 * time.Second

// All test servers listen on Host. Their TLS certificates are valid for both Host and Name.
const (
	Host = "127.0.0.1"
	Name = "localhost"
)

// missing is the error for a server whose package is not installed.
type missing struct{ pkg string }

func (m missing) Error() string {
	return m.pkg + " is not installed (Debian: apt-get install " + m.pkg + ")"
}

// must skips the test if err says that a server is not installed. Any other error fails the test.
func must(t testing.TB, err error) {
	t.Helper()
	if _, absent := errors.AsType[missing](err); absent {
		testenv.Missing(t, err)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// program returns the path of the named program. It searches the directories that match the
// patterns, and then PATH. If a pattern matches several versions, it picks the newest.
func program(pkg, name string, patterns ...string) (string, error) {
	for _, p := range patterns {
		if found, err := filepath.Glob(filepath.Join(p, name)); err == nil && len(found) > 0 {
			slices.SortFunc(found, func(a, b string) int { return len(a) - len(b) })
			return found[len(found)-1], nil
		}
	}
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	return "", missing{pkg}
}

// account is the OS user that a server runs as, normally the user who runs the test. If the test
// runs as root, the server's system user is used instead, because PostgreSQL and MariaDB cannot run
// as root.
type account struct{ uid, gid int }

func accountFor(name string) (account, error) {
	if os.Getuid() != 0 {
		return account{os.Getuid(), os.Getgid()}, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		if u, err = user.Lookup("nobody"); err != nil {
			return account{}, err
		}
	}
	uid, err := strconv.Atoi(u.Uid)
	if err != nil {
		return account{}, err
	}
	gid, err := strconv.Atoi(u.Gid)
	return account{uid, gid}, err
}

// attr returns the attributes that run a child process as this OS user, in its own process group.
func (a account) attr() *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setpgid: true}
	if os.Getuid() == 0 {
		attr.Credential = &syscall.Credential{Uid: uint32(a.uid), Gid: uint32(a.gid)}
	}
	return attr
}

// dir creates a temporary directory that the account owns. It uses /tmp instead of $TMPDIR in two
// cases. The first is when the test runs as root, because other users may have no access to
// $TMPDIR. The second is when $TMPDIR is long, because the path of a Unix socket is limited to 107
// bytes.
func (a account) dir(name string) (string, error) {
	parent := os.TempDir()
	if os.Getuid() == 0 && parent != "/dev/shm" || len(parent) > 40 {
		parent = "/tmp"
	}
	dir, err := os.MkdirTemp(parent, "hizo-"+name+"-")
	if err != nil {
		return "", err
	}
	return dir, a.own(dir)
}

func (a account) own(path string) error {
	if os.Getuid() != 0 {
		return nil
	}
	return os.Chown(path, a.uid, a.gid)
}

// write creates a file of mode 0600 that the account owns.
func (a account) write(path string, data []byte) error {
	if err := os.WriteFile(path, data, 0o600); err != nil {
		return err
	}
	return a.own(path)
}

// run runs a program as the account, and waits for it to exit.
func (a account) run(path string, args ...string) error {
	cmd := exec.Command(path, args...)
	cmd.SysProcAttr = a.attr()
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C"}
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", filepath.Base(path), err, out)
	}
	return nil
}

// FreePort returns a port that no other test chooses, even while its server is stopped.
func FreePort() (int, error) {
	ports, err := freeport.Range(1)
	if err != nil {
		return 0, err
	}
	return ports[0], nil
}
