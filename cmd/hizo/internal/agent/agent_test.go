package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/testenv"
)

// TestMain lets the test binary also act as the command that the agent runs.
func TestMain(m *testing.M) {
	if os.Getenv("TEST_COMMAND") != "" {
		os.Exit(command())
	}
	testenv.Isolate()
	os.Exit(m.Run())
}

func command() int {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, unix.SIGTERM, unix.SIGUSR1)
	out, err := os.OpenFile(os.Getenv("TEST_COMMAND"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return 1
	}
	_, other := os.LookupEnv("OTHER")
	fmt.Fprintf(out, "run %s other=%v token=%q\n", os.Getenv("PW"), other, os.Getenv("HIZO_TOKEN_FILE"))
	if <-signals == unix.SIGUSR1 {
		return 7
	}
	return 0
}

var errAway = &client.Error{Reason: client.ReasonUnreachable, Message: "away"}

var errDenied = &client.Error{Reason: hizov1.ReasonPermissionDenied, Message: "permission denied"}

// source is a fake values.Source that returns the values that the test supplies.
type source struct {
	mu      sync.Mutex
	set     *values.Set
	err     error
	changed chan struct{}
	heard   []string
}

func newSource(set *values.Set, err error) *source {
	return &source{set: set, err: err, changed: make(chan struct{}, 1)}
}

func (s *source) put(set *values.Set) {
	s.mu.Lock()
	s.set, s.err = set, nil
	s.mu.Unlock()
	s.changed <- struct{}{}
}

func (s *source) Fetch(context.Context) (*values.Set, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.set, s.err
}

func (s *source) Await(ctx context.Context) error {
	select {
	case <-s.changed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *source) Uses(_ context.Context, versions map[string]uint32) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	s.heard = append(s.heard, fmt.Sprint(versions))
	return nil
}

func (s *source) Outdated() bool { return false }

func (s *source) Close(context.Context) error { return nil }

func (s *source) hears(t *testing.T, want string) {
	t.Helper()
	await(t, "in use: "+want, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.heard) > 0 && s.heard[len(s.heard)-1] == want
	})
}

func await(t *testing.T, what string, f func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !f(); time.Sleep(3 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("in vain: %s", what)
		}
	}
}

func holds(path, text string) func() bool {
	return func() bool {
		b, err := os.ReadFile(path)
		return err == nil && string(b) == text
	}
}

func set(version uint32, pw, other string) *values.Set {
	return &values.Set{Values: []values.Value{
		{Name: "PW", Bytes: secret.New([]byte(pw)), Secret: "ml/db", Version: version},
		{Name: "OTHER", Bytes: secret.New([]byte(other)), Secret: "ml/other", Version: version},
		{Name: "hizo://ml/db#user", Bytes: secret.New([]byte("train")), Secret: "ml/db", Version: version},
	}}
}

func offline(s *values.Set) *values.Set {
	s.Offline = time.Hour
	return s
}

func configure(t *testing.T, dir, text string) *Config {
	t.Helper()
	cfg, err := ParseConfig([]byte(text), dir)
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

const variables = `
variables:
  PW: hizo://ml/db#password
  OTHER: hizo://ml/other#f
`

// running is an agent that a test has started.
type running struct {
	stop context.CancelFunc
	code chan int
	err  error
}

func run(t *testing.T, cfg *Config, src values.Source) *running {
	t.Helper()
	a, err := New(Options{
		Config: cfg, Source: src, CA: []byte("ca"),
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	r := &running{stop: cancel, code: make(chan int, 1)}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		code, err := a.Run(ctx)
		r.err = err
		r.code <- code
	}()
	t.Cleanup(func() {
		cancel()
		for {
			select {
			case <-ended:
				return
			case <-time.After(20 * time.Millisecond):
				if cfg.Command != nil {
					_ = unix.Kill(unix.Getpid(), unix.SIGUSR1)
				}
			}
		}
	})
	return r
}

// overtaken is a source that simulates a race: its values change after the agent's first fetch, but
// before the agent has registered as their consumer. No watch event reports that change.
type overtaken struct{ *source }

func (s overtaken) Outdated() bool {
	s.set = set(2, "two", "b")
	return true
}

func TestStartsWithValuesThatAreStillCurrent(t *testing.T) {
	dir := t.TempDir()
	src := overtaken{newSource(set(1, "one", "a"), nil)}
	run(t, configure(t, dir, variables+`files: [{path: pw, template: '{{variable "PW"}}'}]`), src)
	var first []byte
	await(t, "the file", func() bool {
		first, _ = os.ReadFile(filepath.Join(dir, "pw"))
		return len(first) > 0
	})
	if string(first) != "two" {
		t.Errorf("the file begins with %q", first)
	}
}

func retryAfter(t *testing.T, d time.Duration) {
	before := firstRetry
	firstRetry = d
	t.Cleanup(func() { firstRetry = before })
}

// When the cluster denies access, the agent removes its files even if a reload command hangs. That
// includes the reload at startup.
func TestDenialDoesNotWaitForAReload(t *testing.T) {
	dir := t.TempDir()
	src := newSource(set(1, "one", "a"), nil)
	run(t, configure(t, dir, variables+fmt.Sprintf(`
files:
  - path: pw
    template: '{{variable "PW"}}'
    reload: {timeout: 1h, command: [/bin/sh, -c, 'echo >%s/began; exec sleep 3600']}
`, dir)), src)
	await(t, "the reload", holds(filepath.Join(dir, "began"), "\n"))
	src.mu.Lock()
	src.set, src.err = nil, errDenied
	src.mu.Unlock()
	src.changed <- struct{}{}
	await(t, "the removal", func() bool { _, err := os.Stat(filepath.Join(dir, "pw")); return err != nil })
}

func TestDenialDoesNotWaitForTheDisk(t *testing.T) {
	t.Run("first write", func(t *testing.T) { denyDuringWrite(t, 1) })
	t.Run("later write", func(t *testing.T) { denyDuringWrite(t, 2) })
}

// denyDuringWrite checks that the socket serves a denial while the nth write of a file hangs.
func denyDuringWrite(t *testing.T, n int) {
	dir, replace, hanging := t.TempDir(), replaceFile, make(chan struct{})
	t.Cleanup(func() { replaceFile = replace })
	writes := 0
	replaceFile = func(path string, fill func(*os.File) error) error {
		if writes++; writes == n {
			close(hanging)
			<-t.Context().Done()
		}
		return replace(path, fill)
	}
	src := newSource(set(1, "one", "a"), nil)
	run(t, configure(t, dir, variables+fmt.Sprintf(`files: [{path: pw, template: '{{variable "PW"}}'}]
socket: {path: s, allow: [{user: '%d', variables: ['*']}]}`, os.Getuid())), src)
	if n > 1 {
		await(t, "the file", holds(filepath.Join(dir, "pw"), "one"))
		src.put(set(2, "two", "a"))
	}
	<-hanging
	src.mu.Lock()
	src.set, src.err = nil, errDenied
	src.mu.Unlock()
	src.changed <- struct{}{}
	await(t, "the denial", func() bool {
		code, _ := ask(t, filepath.Join(dir, "s"), "/v1/values/PW")
		return code == http.StatusForbidden
	})
}

// A failed write and a failed reload are retried without another fetch.
func TestFailedUpdateIsRetried(t *testing.T) {
	retryAfter(t, time.Millisecond)
	dir := t.TempDir()
	sub, once := filepath.Join(dir, "sub"), filepath.Join(dir, "once")
	if err := errors.Join(os.Mkdir(sub, 0o700), os.WriteFile(once, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	src := newSource(set(1, "one", "a"), nil)
	run(t, configure(t, dir, variables+`
files:
  - path: sub/pw
    template: '{{variable "PW"}}'
    reload: {command: [/bin/sh, -c, 'test -e `+once+` || { touch `+once+`; exit 1; }; echo >>`+dir+`/log']}
  - {path: other, template: '{{variable "OTHER"}}'}
`), src)
	await(t, "the first reload", holds(filepath.Join(dir, "log"), "\n"))
	src.put(set(2, "one", "a"))
	src.hears(t, "map[ml/db:2 ml/other:2]") // the startup is over
	if err := errors.Join(os.RemoveAll(sub), os.Remove(once)); err != nil {
		t.Fatal(err)
	}
	src.put(set(3, "three", "c"))
	src.hears(t, "map[ml/db:2 ml/other:3]")
	if err := os.Mkdir(sub, 0o700); err != nil {
		t.Fatal(err)
	}
	src.hears(t, "map[ml/db:3 ml/other:3]")
}

func TestFilesAreKeptUpToDate(t *testing.T) {
	retryAfter(t, time.Hour) // the test counts the reloads
	dir := t.TempDir()
	pid := filepath.Join(dir, "pid")
	if err := os.WriteFile(pid, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	hup := make(chan os.Signal, 8)
	signal.Notify(hup, unix.SIGHUP)
	defer signal.Stop(hup)
	cfg := configure(t, dir, variables+`
files:
  - path: pgpass
    mode: "0440"
    template: |
      host:5432:*:{{secret "hizo://ml/db#user"}}:{{variable "PW"}}
    reload: {signal: HUP, pid_file: `+pid+`}
  - path: other
    template: '{{variable "OTHER" | json}}'
    reload:
      command: [/bin/sh, -c, 'test ! -e `+dir+`/reject; code=$?; echo reloaded >>`+dir+`/log; exit $code']
`)
	if err := os.WriteFile(filepath.Join(dir, "other"), []byte(`"a"`), 0o400); err != nil { // the file already has the expected content and mode
		t.Fatal(err)
	}
	src := newSource(set(1, "one", "a"), nil)
	run(t, cfg, src)
	await(t, "the file", holds(filepath.Join(dir, "pgpass"), "host:5432:*:train:one\n"))
	<-hup
	if st, err := os.Stat(filepath.Join(dir, "pgpass")); err != nil || st.Mode() != 0o440 {
		t.Errorf("mode %v, %v", st.Mode(), err)
	}
	src.hears(t, "map[ml/db:1 ml/other:1]")
	if _, err := os.Stat(filepath.Join(dir, "log")); err == nil {
		t.Error("a file that was as it should be was reloaded")
	}
	// If the reload fails, the program that reads the file still uses the old value.
	if err := os.WriteFile(filepath.Join(dir, "reject"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	src.put(set(2, "one", "b"))
	await(t, "a reload", holds(filepath.Join(dir, "log"), "reloaded\n"))
	src.hears(t, "map[ml/db:2 ml/other:1]")
	if err := os.Remove(filepath.Join(dir, "reject")); err != nil {
		t.Fatal(err)
	}
	src.put(set(3, "one", "b")) // the file is already correct; the failed reload is retried
	src.hears(t, "map[ml/db:3 ml/other:3]")
	src.put(set(4, "one", "b"))
	src.hears(t, "map[ml/db:4 ml/other:4]")
	if !holds(filepath.Join(dir, "log"), "reloaded\nreloaded\n")() {
		t.Error("a reload without a change")
	}
	if len(hup) != 0 {
		t.Error("a signal without a change")
	}
	// The next update corrects external changes to the file.
	if err := os.Chmod(filepath.Join(dir, "pgpass"), 0o666); err != nil {
		t.Fatal(err)
	}
	src.put(set(5, "five", "b"))
	await(t, "the file", holds(filepath.Join(dir, "pgpass"), "host:5432:*:train:five\n"))
	<-hup
	if names, err := filepath.Glob(filepath.Join(dir, ".hizo-*")); err != nil || len(names) != 0 {
		t.Errorf("left over: %v", names)
	}
}

func TestCommand(t *testing.T) {
	dir := t.TempDir()
	log := filepath.Join(dir, "log")
	t.Setenv("TEST_COMMAND", log)
	t.Setenv("HIZO_TOKEN_FILE", "secret")
	t.Setenv("GORACE", "atexit_sleep_ms=0")
	cfg := configure(t, dir, variables+`
files: [{path: other, template: '{{variable "OTHER"}}'}]
command:
  argv: [`+os.Args[0]+`]
  variables: [PW]
  on_change: restart
  splay: 1ms
`)
	src := newSource(set(1, "one", "a"), nil)
	r := run(t, cfg, src)
	first := "run one other=false token=\"\"\n"
	await(t, "the command", holds(log, first))
	src.hears(t, "map[ml/db:1 ml/other:1]")
	src.put(set(2, "one", "b")) // a change that does not affect the command
	await(t, "the file", holds(filepath.Join(dir, "other"), "b"))
	src.hears(t, "map[ml/db:2 ml/other:2]")
	src.put(set(3, "three", "b"))
	await(t, "the command again", holds(log, first+"run three other=false token=\"\"\n"))
	src.hears(t, "map[ml/db:3 ml/other:3]")
	if err := unix.Kill(unix.Getpid(), unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	if code := <-r.code; code != 7 || r.err != nil {
		t.Errorf("exit code %d, %v", code, r.err)
	}
}

// The agent reports the oldest version of a secret that any recipient still uses.
func TestOldestCounts(t *testing.T) {
	a := &Agent{inUse: map[string]map[string]uint32{
		"a": {"ml/db": 3}, "b": {"ml/db": 2, "ml/x": 9}, "c": {"ml/db": 4}, "d": {"ml/db": 5},
	}}
	if got := fmt.Sprint(a.oldestVersions()); got != "map[ml/db:2 ml/x:9]" {
		t.Errorf("got %s", got)
	}
}

const cached = variables + `
files: [{path: pw, template: '{{variable "PW"}}'}]
cache: {file: state/cache, key_file: keys/key}
`

func cacheDirs(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, d := range []string{"state", "keys"} {
		if err := os.Mkdir(filepath.Join(dir, d), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// While the cluster is unreachable, the agent starts from its cached values.
func TestStartsWhileTheClusterIsUnreachable(t *testing.T) {
	dir := cacheDirs(t)
	r := run(t, configure(t, dir, cached), newSource(offline(set(4, "hunter2", "a")), nil))
	await(t, "the file", holds(filepath.Join(dir, "pw"), "hunter2"))
	r.stop()
	<-r.code
	for _, file := range []string{"state/cache", "keys/key"} {
		st, err := os.Stat(filepath.Join(dir, file))
		if err != nil || st.Mode() != 0o600 {
			t.Errorf("%s: %v, %v", file, st, err)
		}
		if b, err := os.ReadFile(filepath.Join(dir, file)); err != nil || strings.Contains(string(b), "hunter2") ||
			strings.Contains(string(b), "ml/db") {
			t.Errorf("%s is readable: %q, %v", file, b, err)
		}
	}
	if err := os.Remove(filepath.Join(dir, "pw")); err != nil {
		t.Fatal(err)
	}
	src := newSource(nil, errAway)
	run(t, configure(t, dir, cached), src)
	await(t, "the file", holds(filepath.Join(dir, "pw"), "hunter2"))
	src.put(offline(set(5, "five", "a")))
	await(t, "the cluster's word", holds(filepath.Join(dir, "pw"), "five"))
	src.hears(t, "map[ml/db:5]")
}

// Leases are not cached. An agent that starts from its cache must serve its other files, and must
// not start its command without the lease.
func TestStartsFromTheCacheWithoutALease(t *testing.T) {
	dir := cacheDirs(t)
	cfg := configure(t, dir, cached)
	cfg.Command = &CommandConfig{}
	var log strings.Builder
	a, err := New(Options{Config: cfg, CA: []byte("ca"), Log: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	leased := offline(set(1, "one", "a"))
	leased.Values[0].Leased = true
	if err := a.updateCache(leased); err != nil {
		t.Fatal(err)
	}
	got, _, err := a.loadCache(errAway)
	if err != nil || !a.commandMustWait(got) {
		t.Errorf("the command starts with %+v, %v", got, err)
	}
	if err := a.updateFiles(got); err == nil || !a.canWaitForFiles(got) {
		t.Errorf("the agent does not wait for the lease: %v", err)
	}
	synctest.Test(t, func(t *testing.T) {
		if err := a.updateCache(leased); err != nil { // again, with the virtual clock
			t.Fatal(err)
		}
		a.listeners.Source = newSource(nil, errAway)
		a.used = make(chan map[string]uint32, 1) // a channel from outside would stop the virtual clock
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := a.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	if strings.Count(log.String(), `waits for a lease or an upstream" variables=[PW]`) != 1 {
		t.Errorf("log: %s", &log)
	}
}

// If the cluster responds but a lease is unavailable, the cache must not bring back old values.
func TestPartialFetchReplacesTheCache(t *testing.T) {
	dir := cacheDirs(t)
	cfg := configure(t, dir, cached)
	a, err := New(Options{Config: cfg, CA: []byte("ca"), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	now := offline(set(2, "two", "b")).Only(func(variable string) bool { return variable == "PW" })
	partial := &values.PartialError{Set: now, Err: &client.Error{Reason: hizov1.ReasonTarget}}
	if _, _, err := a.loadCache(partial); err == nil {
		t.Error("the first start is partial")
	}
	if err := a.updateCache(offline(set(1, "one", "a"))); err != nil {
		t.Fatal(err)
	}
	for _, failure := range []error{partial, errAway} {
		a.source = newSource(nil, failure)
		got, _, err := a.fetchInitial(t.Context())
		if err != nil || len(got.Changed(now)) > 0 {
			t.Errorf("%T: starts with %+v, %v", failure, got, err)
		}
	}
}

// On a full disk, the agent serves its socket, and starts its command once the files are written.
func TestStartsOnAFullDisk(t *testing.T) {
	retryAfter(t, time.Millisecond)
	replace := replaceFile
	t.Cleanup(func() { replaceFile = replace })
	for _, tt := range []struct {
		failure        unix.Errno
		socket, starts bool
	}{{unix.ENOSPC, true, true}, {unix.EDQUOT, true, true}, {unix.EACCES, true, false}, {unix.ENOSPC, false, false}} {
		t.Run("", func(t *testing.T) {
			var hasSpace atomic.Bool
			var attempts atomic.Int32
			replaceFile = func(path string, fill func(*os.File) error) error {
				if attempts.Add(1); !hasSpace.Load() {
					return &os.PathError{Op: "write", Path: path, Err: tt.failure}
				}
				return replace(path, fill)
			}
			dir := t.TempDir()
			text := variables + `files: [{path: pw, template: '{{variable "PW"}}'}]
command: {argv: [/bin/sh, -c, 'test -s ` + dir + `/pw && exit 7']}
`
			if tt.socket {
				text += fmt.Sprintf("socket: {path: s, allow: [{user: '%d', variables: ['*']}]}", os.Getuid())
			}
			r := run(t, configure(t, dir, text), newSource(set(1, "one", "a"), nil))
			await(t, "retries or the exit", func() bool { return attempts.Load() > 6 || len(r.code) > 0 })
			if exited := len(r.code) > 0; exited == tt.starts {
				t.Fatalf("%+v: exited: %t", tt, exited)
			}
			if !tt.starts {
				if <-r.code; !errors.Is(r.err, tt.failure) {
					t.Errorf("got %v", r.err)
				}
				return
			}
			if code, _ := ask(t, filepath.Join(dir, "s"), "/v1/values/PW"); code != 200 {
				t.Errorf("the socket responds with %d", code)
			}
			hasSpace.Store(true)
			if code := <-r.code; code != 7 {
				t.Errorf("exit code %d, %v", code, r.err)
			}
		})
	}
}

// The agent falls back to its cache only if the cluster is unreachable, not if the cluster denies
// the request.
func TestDenialIsNotUnavailability(t *testing.T) {
	dir := cacheDirs(t)
	r := run(t, configure(t, dir, cached), newSource(offline(set(4, "hunter2", "a")), nil))
	await(t, "the file", holds(filepath.Join(dir, "pw"), "hunter2"))
	r.stop()
	<-r.code
	r = run(t, configure(t, dir, cached), newSource(nil, errDenied))
	if <-r.code; r.err == nil || !strings.Contains(r.err.Error(), "permission denied") {
		t.Errorf("got %v", r.err)
	}
	for _, file := range []string{"state/cache", "pw"} {
		if _, err := os.Stat(filepath.Join(dir, file)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s of the earlier run is still there: %v", file, err)
		}
	}
}

// After the cluster denies access, the agent must keep no reference to the secret values that it
// delivered to a file, the socket, the cache and the command.
func TestDenialFreesTheValues(t *testing.T) {
	dir := cacheDirs(t)
	started := filepath.Join(dir, "started")
	t.Setenv("TEST_COMMAND", started)
	// Use a value that is large enough to get its own allocation. Otherwise an unrelated object
	// could keep it from being garbage collected.
	src := newSource(offline(set(1, strings.Repeat("x", 64), "a")), nil)
	value := weak.Make(&src.set.Values[0].Bytes.Reveal()[0])
	run(t, configure(t, dir, cached+fmt.Sprintf(`
socket: {path: s, allow: [{user: '%d', variables: ['*']}]}
command: {argv: [%q]}`, os.Getuid(), os.Args[0])), src)
	await(t, "the command", func() bool { b, _ := os.ReadFile(started); return len(b) > 0 })
	src.mu.Lock()
	src.set, src.err = nil, errDenied
	src.mu.Unlock()
	src.changed <- struct{}{}
	await(t, "the value is freed", func() bool { runtime.GC(); return value.Value() == nil })
}

// If the pipeline does not allow offline use, nothing is cached and an existing cache is deleted.
func TestNotAllowedIsNotCached(t *testing.T) {
	dir := cacheDirs(t)
	src := newSource(offline(set(1, "one", "a")), nil)
	run(t, configure(t, dir, cached), src)
	file := filepath.Join(dir, "state", "cache")
	await(t, "the cache", func() bool { _, err := os.Stat(file); return err == nil })
	src.put(set(2, "two", "a"))
	await(t, "the file", holds(filepath.Join(dir, "pw"), "two"))
	await(t, "the removal", isMissing(file))
}

func isMissing(path string) func() bool {
	return func() bool { _, err := os.Stat(path); return errors.Is(err, os.ErrNotExist) }
}

// While a write of the cache hangs, the files are updated and removed. That write must not bring
// the cache back, even if the agent is stopped meanwhile.
func TestFilesDoNotWaitForTheCache(t *testing.T) {
	dir, src := cacheDirs(t), newSource(offline(set(1, "one", "a")), nil)
	a, err := New(Options{Config: configure(t, dir, cached), Source: src, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	writes, hanging, ended := 0, make(chan struct{}), make(chan error, 1)
	a.cache.now = func() time.Time {
		if writes++; writes == 2 {
			close(hanging)
			<-ctx.Done()
		}
		return time.Now()
	}
	go func() { _, err := a.Run(ctx); ended <- err }()
	defer stop()
	pw := filepath.Join(dir, "pw")
	await(t, "the file", holds(pw, "one"))
	src.put(offline(set(2, "two", "a")))
	<-hanging
	src.hears(t, "map[ml/db:2]")
	src.mu.Lock()
	src.set, src.err = nil, errDenied
	src.mu.Unlock()
	src.changed <- struct{}{}
	await(t, "the removal", isMissing(pw))
	stop()
	if err := <-ended; err != nil || !isMissing(filepath.Join(dir, "state", "cache"))() {
		t.Errorf("the cache is still there, or the agent has failed: %v", err)
	}
}

// revoked is a source whose access is revoked between the agent's first fetch and its second.
type revoked struct{ *source }

func (s revoked) Outdated() bool {
	s.set, s.err = nil, errDenied
	return true
}

func TestDenialOfTheSecondFetchIsServed(t *testing.T) {
	dir := t.TempDir()
	cfg := configure(t, dir, variables+fmt.Sprintf(`
socket: {path: s, allow: [{user: '%d', variables: ['*']}]}`, os.Getuid()))
	r := run(t, cfg, revoked{newSource(set(1, "one", "a"), nil)})
	await(t, "the denial", func() bool {
		if len(r.code) > 0 {
			t.Fatalf("the agent has exited: %v", r.err)
		}
		conn, err := net.Dial("unix", filepath.Join(dir, "s"))
		if err != nil {
			return false
		}
		defer conn.Close()
		fmt.Fprint(conn, "GET /v1/values HTTP/1.0\r\n\r\n")
		response, _ := io.ReadAll(conn)
		return strings.HasPrefix(string(response), "HTTP/1.0 403")
	})
}

func ask(t *testing.T, path, url string) (int, valueResponse) {
	t.Helper()
	client := http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", path)
		},
	}}
	r, err := client.Get("http://agent" + url)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	var a valueResponse
	if err := json.Unmarshal(b, &a); err != nil {
		t.Fatalf("%s: %v", b, err)
	}
	return r.StatusCode, a
}

// awaitValues waits until a socket serves its first values. The agent starts listening before it
// has any values.
func awaitValues(t *testing.T, path string) {
	t.Helper()
	await(t, "the socket", func() bool { c, err := net.Dial("unix", path); return err == nil && c.Close() == nil })
	await(t, "the first values", func() bool { _, a := ask(t, path, "/v1/values"); return a.Generation > 0 })
}

func TestSocket(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "s")
	otherUser := os.Getuid() + 1
	cfg := configure(t, dir,
		fmt.Sprintf("%s\nsocket:\n  path: s\n  allow:\n    - {user: %q, variables: [PW]}\n    - {user: %q, variables: [OTHER]}\n",
			variables, strconv.Itoa(os.Getuid()), strconv.Itoa(otherUser)))
	src := newSource(set(1, "one", "a"), nil)
	r := run(t, cfg, src)
	awaitValues(t, path)
	code, a := ask(t, path, "/v1/values/PW")
	if code != 200 || a.Value == nil || *a.Value != "one" || a.Encoding != "utf-8" || a.Version != 1 ||
		a.Secret != "ml/db" || a.Generation != 1 {
		t.Errorf("%d, %+v", code, a)
	}
	for _, other := range []string{"OTHER", "MISSING", "hizo:%2F%2Fml%2Fdb%23user"} {
		if code, a := ask(t, path, "/v1/values/"+other); code != 404 || a.Value != nil {
			t.Errorf("%s: %d, %+v", other, code, a)
		}
	}
	if code, a := ask(t, path, "/v1/values"); code != 200 || len(a.Values) != 1 || a.Values[0].Name != "PW" ||
		a.Values[0].Value != nil {
		t.Errorf("%d, %+v", code, a)
	}
	waited := make(chan valueResponse)
	go func() {
		_, a := ask(t, path, "/v1/values/PW?after=1&wait=5m")
		waited <- a
	}()
	src.put(set(2, "\xff\x00", "a"))
	if a := <-waited; a.Value == nil || *a.Value != "/wA=" || a.Encoding != "base64" || a.Generation != 2 {
		t.Errorf("%+v", a)
	}
	if code, _ := ask(t, path, "/v1/values/PW?after=x"); code != 400 {
		t.Errorf("code %d", code)
	}
	if _, err := listen(*cfg.Socket, nil, slog.New(slog.DiscardHandler)); err == nil {
		t.Error("a second agent took the socket")
	}
	r.stop()
	<-r.code
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket stayed: %v", err)
	}
}

// The socket has mode 0600 if only the agent's own user is allowed, and 0666 otherwise.
func TestSocketMode(t *testing.T) {
	dir := t.TempDir()
	for user, mode := range map[int]os.FileMode{os.Getuid(): 0o600, os.Getuid() + 1: 0o666} {
		cfg := configure(t, dir, fmt.Sprintf("%s\nsocket: {path: s%d, allow: [{user: %q, variables: [PW]}]}\n",
			variables, user, strconv.Itoa(user)))
		s, err := listen(*cfg.Socket, nil, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		s.update(set(1, "one", "a"), time.Time{})
		st, err := os.Stat(cfg.Socket.Path)
		if err != nil || st.Mode().Perm() != mode {
			t.Errorf("mode %v, %v, want %v", st.Mode(), err, mode)
		}
		want := 200
		if user != os.Getuid() {
			want = 404
		}
		if code, _ := ask(t, cfg.Socket.Path, "/v1/values/PW"); code != want {
			t.Errorf("code %d, want %d", code, want)
		}
		s.update(set(1, "one", "a"), time.Now().Add(-time.Second)) // the offline limit has expired
		if want == 200 {
			want = 503
		}
		if code, a := ask(t, cfg.Socket.Path, "/v1/values/PW"); code != want || a.Value != nil {
			t.Errorf("code %d, want %d", code, want)
		}
		s.close()
	}
}

// A client that does not read its response blocks neither other clients nor the agent.
func TestSocketSlowReader(t *testing.T) {
	cfg := configure(t, t.TempDir(), fmt.Sprintf("%s\nsocket: {path: s, allow: [{user: %q, variables: [PW]}]}\n",
		variables, strconv.Itoa(os.Getuid())))
	s, err := listen(*cfg.Socket, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	s.update(set(1, strings.Repeat("x", 4<<20), "a"), time.Time{}) // a value larger than the socket buffer
	slow, err := net.Dial("unix", cfg.Socket.Path)
	if err != nil {
		t.Fatal(err)
	}
	defer slow.Close()
	if _, err := io.WriteString(slow, "GET /v1/values/PW HTTP/1.1\r\nHost: agent\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(slow, make([]byte, 1)); err != nil { // wait until the response has started
		t.Fatal(err)
	}
	updated := make(chan struct{})
	go func() {
		defer close(updated)
		s.update(set(2, "two", "a"), time.Time{})
	}()
	select {
	case <-updated:
	case <-time.After(5 * time.Second):
		t.Fatal("the agent waits for a reader")
	}
	if code, a := ask(t, cfg.Socket.Path, "/v1/values/PW"); code != 200 || a.Value == nil || *a.Value != "two" {
		t.Errorf("%d, %+v", code, a)
	}
}

// One user cannot lock out other users: connections beyond the per-user limit are closed.
func TestSocketOneUserOfMany(t *testing.T) {
	cfg := configure(t, t.TempDir(), fmt.Sprintf("%s\nsocket: {path: s, allow: [{user: %q, variables: [PW]}]}\n",
		variables, strconv.Itoa(os.Getuid())))
	s, err := listen(*cfg.Socket, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	s.update(set(1, "one", "a"), time.Time{})
	held := make([]net.Conn, 0, maxOfUser)
	for range maxOfUser {
		c, err := net.Dial("unix", cfg.Socket.Path)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		held = append(held, c)
	}
	for range 2 * maxOfUser {
		c, err := net.Dial("unix", cfg.Socket.Path)
		if err != nil {
			t.Fatal(err)
		}
		if n, err := c.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
			t.Fatalf("one connection more than a user may have: %d, %v", n, err)
		}
		c.Close()
	}
	held[0].Close()
	await(t, "a response on the connection that is free again", func() bool {
		c, err := net.Dial("unix", cfg.Socket.Path)
		if err != nil {
			return false
		}
		defer c.Close()
		_, _ = io.WriteString(c, "GET /v1/values/PW HTTP/1.0\r\n\r\n")
		b, err := io.ReadAll(c)
		return err == nil && strings.Contains(string(b), `"one"`)
	})
}

func TestStarGivesAllVariables(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "s")
	cfg := configure(t, dir, fmt.Sprintf("%s\nsocket: {path: s, allow: [{user: '%d', variables: ['*']}]}\n",
		variables, os.Getuid()))
	run(t, cfg, newSource(set(1, "one", "a"), nil))
	awaitValues(t, path)
	for variable, want := range map[string]int{
		"PW": 200, "OTHER": 200, "MISSING": 404, "hizo:%2F%2Fml%2Fdb%23user": 404,
	} {
		if code, _ := ask(t, path, "/v1/values/"+variable); code != want {
			t.Errorf("%s: code %d, want %d", variable, code, want)
		}
	}
	all := &CommandConfig{Variables: []string{"*"}}
	if cmd, err := (&job{needs: all.Variables}).Command(all.usedValues(set(1, "one", "a"))); err != nil ||
		len(cmd.Env) != 2 {
		t.Errorf("the command gets %v, %v", cmd.Env, err)
	}
	if _, err := ParseConfig([]byte("pipeline: true\ncommand: {argv: [env], variables: ['DB_*']}"), dir); err == nil ||
		!strings.Contains(err.Error(), "pattern") {
		t.Errorf("a pattern: %v", err)
	}
}
