package supervise_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizo/internal/child"
	"github.com/hizo/hizo/cmd/hizo/internal/supervise"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/testenv"
)

// TestMain lets the test binary also act as the supervised command. TEST_COMMAND selects its
// behavior.
func TestMain(m *testing.M) {
	if mode := os.Getenv("TEST_COMMAND"); mode != "" {
		os.Exit(command(mode))
	}
	testenv.Isolate()
	os.Exit(m.Run())
}

func command(mode string) int {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGTERM, unix.SIGHUP, unix.SIGUSR1, unix.SIGUSR2)
	say := func(word string) {
		file, _ := os.ReadFile(os.Getenv("FILE"))
		fmt.Printf("%s %s %s\n", word, os.Getenv("PW"), file)
	}
	say("run")
	switch {
	case mode == "exit":
		return 4
	case mode == "deaf" && os.Getenv("PW") == "two":
		return 3
	}
	terms := 0
	for sig := range signals {
		switch sig {
		case unix.SIGUSR1:
			return 7
		case unix.SIGUSR2:
			say("is")
		case unix.SIGHUP:
			say("hup")
		case unix.SIGTERM:
			if mode == "deaf" {
				continue
			}
			say("term")
			if terms++; mode == "plain" || terms == 2 {
				return 5
			}
		}
	}
	return 1
}

// job runs the test binary, with PW delivered as an environment variable and FILE as a file.
type job struct {
	dir  string
	mode string
}

func (j *job) Live(name string) bool { return name == "FILE" }

func (j *job) Update(set *values.Set) error {
	v, _ := set.Get("FILE")
	return os.WriteFile(filepath.Join(j.dir, "FILE"), v.Bytes.Reveal(), 0o600)
}

func (j *job) Check(*values.Set) error {
	_, err := os.Stat(j.dir)
	return err
}

func (j *job) Command(set *values.Set) (child.Command, error) {
	if err := j.Update(set); err != nil {
		return child.Command{}, err
	}
	v, _ := set.Get("PW")
	env := append(os.Environ(), "PW="+string(v.Bytes.Reveal()), "FILE="+filepath.Join(j.dir, "FILE"),
		"TEST_COMMAND="+j.mode, "GORACE=atexit_sleep_ms=0")
	return child.Command{Path: os.Args[0], Argv: os.Args[:1], Env: env}, nil
}

func set(version uint32, pw, file string) *values.Set {
	return &values.Set{Values: []values.Value{
		{Name: "PW", Bytes: secret.New([]byte(pw)), Secret: "ml/db", Version: version},
		{Name: "FILE", Bytes: secret.New([]byte(file)), Secret: "ml/file", Version: version},
	}}
}

// run is a call to Run that a test has started.
type run struct {
	t      *testing.T
	dir    string
	news   chan *values.Set
	out    *bufio.Reader
	ended  chan struct{}
	status child.Status
	err    error

	mu    sync.Mutex
	notes []string
	used  []string
}

func start(t *testing.T, mode string, cfg supervise.Config) *run {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	x := &run{t: t, news: make(chan *values.Set), out: bufio.NewReader(r), ended: make(chan struct{})}
	x.dir = t.TempDir()
	cfg.Job = &job{dir: x.dir, mode: mode}
	cfg.Supervisor = child.NewSupervisor(child.Streams{Out: w, Err: w})
	cfg.First, cfg.Updates = set(1, "one", "uno"), x.news
	cfg.Output = w
	if cfg.Grace == 0 {
		cfg.Grace = time.Minute
	}
	cfg.InUse = func(v map[string]uint32) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.used = append(x.used, fmt.Sprintf("db@%d file@%d", v["ml/db"], v["ml/file"]))
	}
	cfg.Note = func(format string, args ...any) {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.notes = append(x.notes, fmt.Sprintf(format, args...))
	}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() {
		cancel()
		for ended := false; !ended; { // SIGUSR1 terminates any command that is still running or restarting
			_ = unix.Kill(unix.Getpid(), unix.SIGUSR1)
			select {
			case <-x.ended:
				ended = true
			case <-time.After(20 * time.Millisecond):
			}
		}
		cfg.Supervisor.Close()
		w.Close()
		r.Close()
	})
	go func() {
		defer close(x.ended)
		x.status, x.err = supervise.Run(ctx, cfg)
	}()
	return x
}

func (x *run) line(want string) {
	x.t.Helper()
	if got, err := x.out.ReadString('\n'); got != want+"\n" {
		x.t.Fatalf("got %q, %v, want %q; notes %q", got, err, want, x.notes)
	}
}

func (x *run) uses(want ...string) {
	x.t.Helper()
	var got []string
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(2 * time.Millisecond) {
		x.mu.Lock()
		got = append([]string(nil), x.used...)
		x.mu.Unlock()
		if strings.Join(got, "|") == strings.Join(want, "|") {
			return
		}
	}
	x.t.Fatalf("in use %q, want %q; notes %q", got, want, x.notes)
}

func (x *run) exits(want int) {
	x.t.Helper()
	<-x.ended
	if x.err != nil || x.status.ExitCode() != want {
		x.t.Fatalf("%v, %v, want exit code %d; notes %q", x.status, x.err, want, x.notes)
	}
}

// noted returns the number of messages to the user that contain text.
func (x *run) noted(text string) (n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, note := range x.notes {
		if strings.Contains(note, text) {
			n++
		}
	}
	return n
}

func TestRestart(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	x.uses("db@1 file@1")
	x.news <- set(2, "two", "due")
	x.line("term one uno")
	x.line("run two due")
	x.uses("db@1 file@1", "db@2 file@2")
	// A new version with the same bytes causes no restart, but is reported as in use.
	x.news <- set(3, "two", "due")
	x.uses("db@1 file@1", "db@2 file@2", "db@3 file@3")
	x.news <- set(4, "four", "due")
	x.line("term two due")
	x.line("run four due")
	if err := unix.Kill(unix.Getpid(), unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	x.exits(7)
}

// The random delay (splay) postpones the restart, and a change that is reverted during the delay
// causes no restart.
func TestSplay(t *testing.T) {
	x := start(t, "plain", supervise.Config{
		OnChange: supervise.Reaction{Kind: supervise.Restart}, Splay: 1000 * time.Hour,
	})
	x.line("run one uno")
	x.news <- set(2, "two", "uno")
	x.news <- set(3, "one", "uno")
	x.uses("db@1 file@1", "db@3 file@3")
	if err := unix.Kill(unix.Getpid(), unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	x.exits(7)
}

func TestKillsWhatDoesNotEnd(t *testing.T) {
	x := start(t, "deaf",
		supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}, Grace: 50 * time.Millisecond})
	x.line("run one uno")
	x.news <- set(2, "two", "uno")
	x.line("run two uno")
	x.exits(3)
}

// If the cluster denies access during a restart, Run returns instead of starting the command again
// with the denied values.
func TestDenialDuringRestart(t *testing.T) {
	x := start(t, "twice", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	x.news <- set(2, "two", "uno")
	x.line("term one uno")
	denial := errors.New("denied")
	x.news <- &values.Set{Denied: denial}
	if err := unix.Kill(unix.Getpid(), unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	if <-x.ended; !errors.Is(x.err, denial) {
		t.Errorf("got %v", x.err)
	}
}

// A termination signal during a restart ends the supervision.
func TestEndDuringRestart(t *testing.T) {
	x := start(t, "twice",
		supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	x.news <- set(2, "two", "uno")
	x.line("term one uno")
	if err := unix.Kill(unix.Getpid(), unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	x.line("term one uno")
	x.exits(5)
}

// A command that exits on its own is not restarted.
func TestExitEndsSupervision(t *testing.T) {
	x := start(t, "exit", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	x.exits(4)
}

// Once the command has been signaled, the new version in a secret file is reported as in use. An
// environment variable of the running command cannot change, so its old version stays in use.
func TestSignal(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Signal, Signal: unix.SIGHUP}})
	x.line("run one uno")
	x.news <- set(2, "one", "due")
	x.line("hup one due")
	x.uses("db@1 file@1", "db@2 file@2")
	x.news <- set(3, "three", "tre")
	x.line("hup one tre")
	x.uses("db@1 file@1", "db@2 file@2", "db@2 file@3")
	x.news <- set(4, "three", "tre") // same values: no signal is sent, and PW is still reported as version 2
	x.uses("db@1 file@1", "db@2 file@2", "db@2 file@3", "db@2 file@4")
	x.news <- set(5, "one", "tre") // PW returns to the value that the command started with
	x.line("hup one tre")
	x.uses("db@1 file@1", "db@2 file@2", "db@2 file@3", "db@2 file@4", "db@5 file@5")
	if n := x.noted("stay as they are"); n != 2 || x.noted("--no-pipeline") != n {
		t.Errorf("%d notes: %q", n, x.notes)
	}
}

// If no reaction to changes is configured, the files are kept up to date and the user is notified,
// but the command is left alone.
func TestKeep(t *testing.T) {
	x := start(t, "plain", supervise.Config{})
	x.line("run one uno")
	x.news <- set(2, "two", "due")
	x.uses("db@1 file@1", "db@1 file@2")
	if err := unix.Kill(unix.Getpid(), unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	x.line("is one due")
	if x.noted("changed: PW: variables of a running command stay") != 1 {
		t.Errorf("notes: %q", x.notes)
	}
}

func TestExec(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{
		Kind: supervise.Exec, Command: `echo "reload $PW $(cat $FILE)"; test "$PW" != bad && kill -HUP $HIZO_CHILD_PID`,
	}})
	x.line("run one uno")
	x.news <- set(2, "two", "due")
	x.line("reload two due")
	x.line("hup one due")
	x.uses("db@1 file@1", "db@2 file@2")
	x.news <- set(3, "bad", "due")
	x.line("reload bad due")
	for x.noted("reload command failed") == 0 {
		time.Sleep(time.Millisecond)
	}
	// Send the same values again. The failed reload is not repeated, and the new version is not
	// reported as in use.
	x.news <- set(4, "bad", "due")
	x.news <- set(5, "five", "due")
	x.line("reload five due")
	x.line("hup one due")
	x.uses("db@1 file@1", "db@2 file@2", "db@2 file@4", "db@5 file@5")
}

func TestParseReaction(t *testing.T) {
	for text, want := range map[string]supervise.Reaction{
		"none":                {},
		"restart":             {Kind: supervise.Restart},
		"signal:HUP":          {Kind: supervise.Signal, Signal: unix.SIGHUP},
		"signal:sigusr1":      {Kind: supervise.Signal, Signal: unix.SIGUSR1},
		"exec:kill -HUP 1; x": {Kind: supervise.Exec, Command: "kill -HUP 1; x"},
	} {
		if got, err := supervise.ParseReaction(text); err != nil || got != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	for _, bad := range []string{
		"", "reload", "signal", "signal:", "signal:NONE", "signal:KILL", "signal:9", "exec:", "exec: ", "restart:now",
	} {
		if got, err := supervise.ParseReaction(bad); err == nil {
			t.Errorf("%q: %+v", bad, got)
		}
	}
}

func TestFailedWriteIsRetried(t *testing.T) {
	x := start(t, "plain", supervise.Config{})
	x.line("run one uno")
	if err := os.RemoveAll(x.dir); err != nil {
		t.Fatal(err)
	}
	x.news <- set(2, "one", "due")
	for x.noted("cannot update the files") == 0 {
		time.Sleep(2 * time.Millisecond)
	}
	if err := os.Mkdir(x.dir, 0o700); err != nil {
		t.Fatal(err)
	}
	x.uses("db@1 file@1", "db@2 file@2")
}

// A restart is postponed, and the command keeps running, as long as the new command could not be
// started.
func TestRestartWaitsUntilItCanSucceed(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	if err := os.Rename(x.dir, x.dir+".away"); err != nil {
		t.Fatal(err)
	}
	x.news <- set(2, "two", "due")
	for x.noted("cannot be restarted yet") == 0 {
		time.Sleep(2 * time.Millisecond)
	}
	if err := os.Rename(x.dir+".away", x.dir); err != nil {
		t.Fatal(err)
	}
	x.line("term one uno")
	x.line("run two due")
}

// A restart must not take a variable from the command because the variable's source has failed.
func TestRestartWaitsForAnUnavailableVariable(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	partial := set(2, "two", "due").Only(func(variable string) bool { return variable != "PW" })
	partial.Unavailable = []string{"PW"}
	x.news <- partial
	for x.noted("changed") == 0 {
		time.Sleep(2 * time.Millisecond)
	}
	if x.noted("no value for PW") == 0 {
		t.Fatal("the command is restarted without PW")
	}
	next := set(3, "three", "tre")
	next.Unavailable = []string{"NEW"} // the command has never had this variable
	x.news <- next
	x.line("term one due")
	x.line("run three tre")
}

// While a restart is postponed, the files follow the values, also back to those in use.
func TestFilesAreUpdatedWhileARestartIsPostponed(t *testing.T) {
	x := start(t, "plain", supervise.Config{OnChange: supervise.Reaction{Kind: supervise.Restart}})
	x.line("run one uno")
	holds := func(want string) {
		t.Helper()
		if got, err := os.ReadFile(filepath.Join(x.dir, "FILE")); string(got) != want {
			t.Fatalf("got %q, %v, want %q", got, err, want)
		}
	}
	partial := set(2, "one", "due").Only(func(variable string) bool { return variable != "PW" })
	partial.Unavailable = []string{"PW"}
	x.news <- partial
	for x.noted("cannot be restarted yet") == 0 {
		time.Sleep(2 * time.Millisecond)
	}
	holds("due")
	x.news <- set(3, "one", "uno")
	x.uses("db@1 file@1", "db@3 file@3")
	holds("uno")
}
