// Package targettest has the conformance tests for implementations of target.Target and
// target.Users. They run against real servers.
//
//	targettest.Target(t, func(t *testing.T) targettest.Subject { … })   // the function makes a new account
//	targettest.Users(t, func(t *testing.T) targettest.UsersSubject { … })
//
// If the server can be proxied, the tests also cut and freeze the connection at each of the
// server's responses.
package targettest

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/testenv"
)

// Server lets the tests stop a server, read its log, and put a proxy in front of it. The zero
// Server disables all of that.
type Server struct {
	Port        int // 0 if the server cannot be proxied
	Stop, Start func(testing.TB)
	Log         func(testing.TB) string
}

func (s Server) reached() bool { return s.Port != 0 }

// callTimeout is the timeout of each call to the implementation under test.
const callTimeout = servertest.Timeout

// maxResponses is the maximum number of server responses at which a test injects a fault.
const maxResponses = 100

// leakDetector collects secret values and error messages, to check that no message contains a
// secret.
type leakDetector struct {
	mu     sync.Mutex
	values []secret.Bytes
	errors []string
}

// addSecret records the fields of v, except the username, as secrets that must not leak.
func (w *leakDetector) addSecret(v target.Value) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for name, b := range v {
		if name != "username" && b.Len() >= 8 {
			w.values = append(w.values, b.Clone())
		}
	}
}

// recordError remembers an error, and returns it. The error may be nil.
func (w *leakDetector) recordError(err error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.errors = append(w.errors, err.Error())
	}
	return err
}

// check fails the test if a recorded error or the server's log contains a secret value, in
// plaintext or in a common encoding.
func (w *leakDetector) check(t testing.TB, log func(testing.TB) string) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	cutPoints := map[string]string{"errors": strings.Join(w.errors, "\n")}
	if log != nil {
		cutPoints["the server's log"] = log(t)
	}
	for point, text := range cutPoints {
		for _, v := range w.values {
			b := v.Reveal()
			for name, form := range map[string]string{
				"": string(b), " in base64": base64.RawStdEncoding.EncodeToString(b),
				" in hexadecimal": hex.EncodeToString(b),
			} {
				if strings.Contains(strings.ToLower(text), strings.ToLower(form)) {
					t.Errorf("%s: it contains a value%s", point, name)
				}
			}
		}
	}
}

// within runs the given function with a timeout.
func within(t testing.TB, d time.Duration, call func(context.Context) error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	return call(ctx)
}

// until runs the given function, and cancels its context when the `moment` channel is closed.
func until(t testing.TB, moment <-chan struct{}, call func(context.Context) error) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
	defer cancel()
	stop := make(chan struct{})
	defer close(stop)
	go func() {
		select {
		case <-moment:
			cancel()
		case <-stop:
		}
	}()
	return call(ctx)
}

func isClosed(moment <-chan struct{}) bool {
	select {
	case <-moment:
		return true
	default:
		return false
	}
}

// freezer is a method of Proxy: Freeze or FreezeRequest.
type freezer func(p *servertest.Proxy, n int) (frozen <-chan struct{})

// forEachResponse calls the `round` callback repeatedly, with increasing n. The callback must call
// the server through the proxy and inject a fault after n responses. The callback returns false if
// the call finished before the fault was injected.
func forEachResponse(t *testing.T, server Server, stride int, round func(p *servertest.Proxy, n int) bool) {
	t.Helper()
	first := 0
	switch {
	case os.Getenv("HIZO_TEST_ALL") != "":
		stride = 1
	case !testenv.IsIntegration():
		first, stride = 5, 25
	}
	proxy := servertest.StartProxy(t, server.Port)
	for n := first; n < maxResponses; n += max(1, stride) {
		if !round(proxy, n) {
			return
		}
	}
	t.Fatalf("the call did not succeed within %d responses", maxResponses)
}

// checkTargetError checks that err is a well-formed *target.Error. Only that error type is safe to
// store and to show to users.
func checkTargetError(t testing.TB, err error, kind string) {
	t.Helper()
	e, ok := errors.AsType[*target.Error](err)
	if !ok {
		t.Fatalf("not a *target.Error: %T %v", err, err)
	}
	if e.Kind != kind || e.Step == "" || e.Message == "" || len(e.Error()) > 500 {
		t.Errorf("a field of the error is wrong: %+v", e)
	}
}

// id returns a new attempt ID. Later IDs are greater.
func id() [16]byte { return uuid.Must(uuid.NewV7()) }
