package main

import (
	"context"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/testenv"
)

// reader simulates a user who runs the examples of one documentation page. It acts as a
// SecurityEngineer, with a new cluster, an empty home directory and an empty working directory.
type reader struct {
	t       *testing.T
	dir     string
	env     []string
	cluster *apitest.Cluster
	given   string          // directory of prepared files, $GIVEN
	known   map[string]bool // credential files that the test prepared or has already reported
}

// newReader starts the cluster for a documentation page. If adjust is not nil, it is called first
// to change the cluster's options.
func newReader(t *testing.T, threeNodes bool, adjust func(*apitest.Options)) *reader {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	testenv.Programs(t, "bash", "python3", "openssl", "curl", "jq")
	r := &reader{t: t, dir: t.TempDir(), known: map[string]bool{}}
	nodes, backups := 1, t.TempDir()
	if threeNodes {
		nodes = 3
	}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"postgresql": postgres.New()}})
	opts := apitest.Options{
		StableLeader: true,
		Options: clustertest.Options{Nodes: nodes, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{rotations.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) {
			conf.Rotations = rotations
			keepBackups(t, backups, conf)
		},
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
		},
	}
	if adjust != nil {
		adjust(&opts)
	}
	c := apitest.Start(t, opts)
	given := &testscript.Env{WorkDir: t.TempDir()}
	r.cluster, r.given = c, given.WorkDir
	r.must(connectEngineer(c, given))
	hizo, err := exec.LookPath("hizo")
	r.must(err)
	root, err := filepath.Abs(repository)
	r.must(err)
	folder := filepath.Join(given.WorkDir, "release")
	r.must(os.Mkdir(folder, 0o700))
	release := httptest.NewServer(http.FileServer(http.Dir(folder)))
	t.Cleanup(release.Close)
	r.env = slices.Concat(given.Vars, newFederation(t, c).environ(t, given.WorkDir), []string{
		"PATH=" + filepath.Dir(hizo) + ":/usr/bin:/bin:/usr/sbin:" + os.Getenv("PATH"), "HOME=" + t.TempDir(),
		"XDG_CONFIG_HOME=",
		"GIVEN=" + given.WorkDir, "BACKUPS=" + backups, "REPOSITORY=" + root, "HIZO_RELEASE=" + release.URL,
	})
	return r
}

func (r *reader) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// givePostgres starts a PostgreSQL server and configures psql to log in as its superuser.
func (r *reader) givePostgres() {
	pg := servertest.StartPostgres(r.t)
	r.must(os.WriteFile(filepath.Join(r.dir, "db-ca.pem"), []byte(pg.CA), 0o644))
	r.env = append(r.env, "PGHOST="+servertest.Host, fmt.Sprint("PGPORT=", pg.Port), "PGUSER="+pg.User,
		"PGPASSWORD="+pg.Password, "PAGER=cat")
}

// prepare runs a setup command that the documentation does not show. The command may call the
// functions in testdata/examples.sh.
func (r *reader) prepare(command string) {
	if printed, err := r.shell(`. "$REPOSITORY/cmd/hizo/testdata/examples.sh"; `+command, false); err != nil {
		r.t.Errorf("preparing with %s: %v\n%s", command, err, printed)
	}
	r.newCredentials()
}

// example runs a command from the documentation page and returns its output. If rejection is not
// empty, the command must fail with that text.
func (r *reader) example(kind, command, rejection string) string {
	if strings.HasSuffix(kind, "job") {
		command = "(HIZO_TOKEN_FILE=$GIVEN/job\n" + command + "\n)"
	}
	printed, err := r.shell(command, !strings.HasPrefix(kind, "console"))
	if (err != nil) != (rejection != "" || strings.Contains(kind, "fails")) || !strings.Contains(printed, rejection) {
		r.t.Errorf("%s: %v\n%s", command, err, printed)
	}
	if left := r.newCredentials(); left != nil {
		r.t.Errorf("%s: leaves credentials in the working directory: %q", command, left)
	}
	return printed
}

// replies maps prompts to the input that the test types when the terminal output ends with that
// prompt.
var replies = map[*regexp.Regexp]string{
	regexp.MustCompile(`Type yes to continue: $`): "yes", regexp.MustCompile(`or names: $`): "none",
	regexp.MustCompile(`(?i)(password|value)[^\n:?]*: $`): apitest.Password,
}

// shell runs a shell command, stopping at the first error. Variables carry over to the next
// command, as in a single shell session.
func (r *reader) shell(command string, terminal bool) (string, error) {
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	const session = `set -ae -o pipefail; [ ! -e "$GIVEN/shell" ] || . "$GIVEN/shell"; trap 'export -p >"$GIVEN/shell"' EXIT` + "\n"
	cmd := exec.CommandContext(ctx, "bash", "-c", session+command)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = r.dir, r.env, &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if !terminal {
		printed, err := cmd.CombinedOutput()
		return string(printed), err
	}
	screen, err := pty.Start(cmd)
	r.must(err)
	defer screen.Close()
	var printed []byte
	for chunk := make([]byte, 4096); ; {
		n, err := screen.Read(chunk)
		if err != nil { // the command has closed its terminal
			return string(printed), cmd.Wait()
		}
		printed = append(printed, chunk[:n]...)
		for question, reply := range replies {
			if question.Match(printed) {
				fmt.Fprintln(screen, reply)
			}
		}
	}
}

// credential matches Hizo tokens, JWTs, private keys, and the secret values that the examples
// store.
var credential = regexp.MustCompile(`hizo[a-z]*_[\w-]{40}|eyJ[\w-]+\.eyJ|PRIVATE KEY|AGE-SECRET-KEY|s3cret|` +
	regexp.QuoteMeta(apitest.Password))

// newCredentials returns the files in the working directory to which a credential was written since
// the last call.
func (r *reader) newCredentials() (files []string) {
	dir := os.DirFS(r.dir)
	r.must(fs.WalkDir(dir, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || r.known[path] || d.Name() == "hizo" { // the hizo binary itself contains the credential patterns
			return err
		}
		content, err := fs.ReadFile(dir, path)
		if credential.Match(content) {
			r.known[path], files = true, append(files, path)
		}
		return err
	}))
	return files
}
