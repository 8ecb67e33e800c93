// Package testenv decides which tests can run on this machine, and isolates tests from the
// machine's settings. It is in the lowest layer of the import hierarchy, so that the tests of every
// package can import it.
//
// `make test` runs the tests that need at most SoftHSM2, PostgreSQL and common command-line tools.
// It skips tests whose names end in _Slow. `make test-integration` runs all tests, with
// HIZO_TEST_INTEGRATION set (see Integration and Size).
package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// IsIntegration reports whether integration tests are enabled (HIZO_TEST_INTEGRATION).
func IsIntegration() bool { return os.Getenv("HIZO_TEST_INTEGRATION") != "" }

// Integration skips the test if integration tests are disabled. The `needs` argument names what
// the test requires: a program such as "redis-server", or CPU time. CI always runs these tests,
// whereas it runs _Slow tests only if it has time left.
//
// If HIZO_TEST_SKIPPED names a directory, Integration records each skip there, as an empty file
// named after the top-level test. CI later uses these files to run only the skipped tests.
func Integration(t testing.TB, needs string) {
	t.Helper()
	if IsIntegration() {
		return
	}
	if dir := os.Getenv("HIZO_TEST_SKIPPED"); dir != "" {
		test, _, _ := strings.Cut(t.Name(), "/")
		if err := os.WriteFile(filepath.Join(dir, test), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	t.Skipf("needs %s: run make test-integration", needs)
}

// Size picks the size of an exhaustive test or a load test. It returns the full size if integration
// tests are enabled, and the small size otherwise.
func Size(small, full int) int {
	if IsIntegration() {
		return full
	}
	return small
}

// TimeLimit returns the timeout for a test step that should take at most d. If integration tests
// are enabled, the timeout is exactly d. Otherwise it is ten times d, because the machine may be
// busy and the test only has to detect a hang.
func TimeLimit(d time.Duration) time.Duration { return d * time.Duration(Size(10, 1)) }

// Missing handles an error that reports that a required program is not installed. The error must
// name the program. Normally, Missing skips the test. In CI, or if integration tests are enabled,
// it fails the test instead, so that no test is skipped unnoticed. It does nothing if err is nil.
func Missing(t testing.TB, err error) {
	t.Helper()
	switch {
	case err == nil:
	case os.Getenv("CI") != "" || IsIntegration():
		t.Fatal(err)
	default:
		t.Skip(err)
	}
}

// Programs checks that the named programs are in PATH, and calls Missing if one is not. It then
// calls Isolate, and returns the path of the first program.
func Programs(t testing.TB, first string, more ...string) string {
	t.Helper()
	find := func(name string) string {
		path, err := exec.LookPath(name)
		if err != nil {
			Missing(t, fmt.Errorf("%s is not installed", name))
		}
		return path
	}
	path := find(first)
	for _, name := range more {
		find(name)
	}
	Isolate()
	return path
}

// Isolate keeps programs started by tests from inheriting the developer's settings. It unsets the
// environment variables for HTTP proxies and for the Hizo, Vault, AWS and PostgreSQL clients. It
// also keeps child processes from inheriting an ignored SIGHUP or SIGINT, as they would under
// nohup.
//
// Isolate changes the whole process. A test binary that runs as a helper process must not call it.
func Isolate() { isolate() }

var isolate = sync.OnceFunc(func() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); isClientSetting(name) {
			os.Unsetenv(name)
		}
	}
	for _, sig := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(sig) {
			// Install a handler instead of ignoring the signal. This process still discards the
			// signal, but child processes get the default action, because exec resets handlers.
			signal.Notify(make(chan os.Signal, 1), sig)
		}
	}
})

func isClientSetting(name string) bool {
	for _, prefix := range []string{"HIZO_", "VAULT_", "BAO_", "PG", "AWS_"} {
		if strings.HasPrefix(name, prefix) {
			return !strings.HasPrefix(name, "HIZO_TEST_")
		}
	}
	return strings.HasSuffix(strings.ToLower(name), "_proxy")
}
