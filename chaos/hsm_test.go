package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestHSM_Slow checks that a node without its HSM token refuses to start and says why. If a running
// node loses its token, the cluster keeps working, and the node recovers without a restart once the
// token is back.
func TestHSM_Slow(t *testing.T) {
	t.Parallel()
	needSoftHSM(t)
	l := newTestbed(t, 3)
	l.putKept()

	l.sub("does not start", func(l *testbed) {
		_, others := l.leader()
		n := others[0]
		n.end(syscall.SIGTERM)
		pin := n.path("hsm", "hizo-"+n.name+".pin")
		right := read(l.t, pin)
		for _, c := range []struct {
			name        string
			break_, fix func()
			parts       []string
		}{
			{"wrong PIN", func() {
				write(l.t, pin, "wrong-wrong\n", 0o600)
			}, func() { write(l.t, pin, right, 0o600) }, []string{"the token rejected the PIN", "correct the PIN file"}},
			{"empty PIN", func() {
				write(l.t, pin, "", 0o600)
			}, func() { write(l.t, pin, right, 0o600) }, []string{pin}},
			{"PIN for all to read", func() {
				chmod(l.t, pin, 0o644)
			}, func() { chmod(l.t, pin, 0o600) }, []string{pin, "mode 0600"}},
			{"no PIN file", func() {
				move(l.t, pin, pin+".away")
			}, func() { move(l.t, pin+".away", pin) }, []string{pin, "no such file"}},
			{"no HSM", func() { n.loseHSM() }, func() { n.findHSM() }, []string{"the HSM does not respond"}},
			{"no token", func() { n.loseToken() }, func() { n.findToken() }, []string{"no token with this label"}},
		} {
			l.sub(c.name, func(l *testbed) {
				c.break_()
				defer c.fix()
				before := len(n.log())
				n.failsToStart(c.parts...)
				if said := n.log()[before:]; strings.Contains(said, "wrong-wrong") {
					l.t.Errorf("the log repeats the PIN:\n%s", said)
				}
			})
		}
		l.checkKept()
		n.start()
		l.awaitUnsealed(n)
	})

	l.sub("follower loses it", func(l *testbed) {
		_, others := l.leader()
		l.loseAndFind(others[0])
	})
	l.sub("leader loses it", func(l *testbed) {
		leader, _ := l.leader()
		l.loseAndFind(leader)
	})
	l.must("", "audit", "verify")
}

// loseAndFind removes a node's HSM, and later restores it. While the HSM is gone, everything that
// needs the node's key fails, such as new peer connections. The cluster must keep working.
func (l *testbed) loseAndFind(n *node) {
	l.t.Helper()
	path := "ml/without-" + n.name
	n.loseHSM()
	l.await("a put works without that token", func() error {
		if r := l.hizo("stored", "--timeout", "5s", "secret", "put", path, "f=-"); r.code != 0 {
			return fmt.Errorf("exit code %d: %s", r.code, r.err)
		}
		return nil
	})
	if !n.running() {
		l.t.Errorf("%s has ended, instead of waiting for its token:\n%s", n.name, tail(n.log(), 12))
	}
	n.findHSM()
	l.awaitUnsealed(n)
	if got := l.must("", "secret", "get", path, "--field", "f"); got != "stored" {
		l.t.Errorf("what was put meanwhile is %q", got)
	}
	// The node can read its share again, so it can unseal itself and help others to unseal.
	n.end(syscall.SIGKILL)
	n.start()
	l.awaitUnsealed(n)
}

func (n *node) loseHSM() { move(n.testbed.t, n.path("hsm", "tokens"), n.path("hsm", "tokens.away")) }
func (n *node) findHSM() { move(n.testbed.t, n.path("hsm", "tokens.away"), n.path("hsm", "tokens")) }

// loseToken removes the node's PKCS#11 token, while the HSM itself stays available.
func (n *node) loseToken() {
	tokens, err := filepath.Glob(n.path("hsm", "tokens", "*"))
	if err != nil || len(tokens) != 1 {
		n.testbed.t.Fatalf("tokens of %s: %v, %v", n.name, tokens, err)
	}
	move(n.testbed.t, tokens[0], n.path("hsm", filepath.Base(tokens[0])))
}

func (n *node) findToken() {
	away, err := filepath.Glob(n.path("hsm", "*-*-*-*-*"))
	if err != nil || len(away) != 1 {
		n.testbed.t.Fatalf("token of %s: %v, %v", n.name, away, err)
	}
	move(n.testbed.t, away[0], n.path("hsm", "tokens", filepath.Base(away[0])))
}

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func write(t *testing.T, path, text string, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
}

func chmod(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	if err := os.Chmod(path, mode); err != nil {
		t.Fatal(err)
	}
}

func move(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(from, to); err != nil {
		t.Fatal(err)
	}
}
