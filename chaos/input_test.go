package chaos

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// TestBadInput_Slow sends invalid input to one cluster. Each error must be clear, and the cluster
// must keep working.
func TestBadInput_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.putKept()

	l.sub("configuration", (*testbed).configurationTypo)
	l.sub("paths", (*testbed).pathsNotCanonical)
	l.sub("value above the limit", (*testbed).valueTooLarge)
	l.sub("cas", (*testbed).casConflict)
	l.sub("follower", (*testbed).followerAsked)

	l.checkKept()
	l.must("", "audit", "verify")
}

// configurationTypo checks that an unknown key stops the node from starting, with its line and
// column in the error.
func (l *testbed) configurationTypo() {
	good, err := os.ReadFile(l.nodes[0].path("config.yaml"))
	if err != nil {
		l.t.Fatal(err)
	}
	for name, c := range map[string]struct {
		change [2]string
		parts  []string
	}{
		"key":        {[2]string{"\nseal:", "\nsael:"}, []string{"unknown field", "sael"}},
		"nested key": {[2]string{"  listen:", "  lisen:"}, []string{"unknown field", "lisen", "[5:3]"}},
		"value": {
			[2]string{"raft: {}", "raft: {profile: moon}"}, []string{"raft.profile", "moon", "lan or wan"},
		},
		"no yaml": {[2]string{"node: n1", "node: [n1"}, []string{"configuration", "config.yaml"}},
		"type":    {[2]string{"node: n1", "node: {a: b}"}, []string{"configuration", "config.yaml"}},
		"no node": {[2]string{"node: n1", ""}, []string{"node: missing"}},
	} {
		path := filepath.Join(l.t.TempDir(), "config.yaml")
		bad := strings.Replace(string(good), c.change[0], c.change[1], 1)
		if bad == string(good) {
			l.t.Fatalf("%s: the configuration has no %q:\n%s", name, c.change[0], good)
		}

		write(l.t, path, bad, 0o600)
		l.t.Run(name, func(t *testing.T) {
			l.rejected(l.hizod("server", "--config", path), 1, c.parts...)
		})
	}
}

// notCanonical lists secret paths that are not in canonical form, or that contain terminal control
// characters.
var notCanonical = map[string]string{
	"parent":          "a/../b",
	"leading parent":  "../b",
	"self":            "a/./b",
	"empty segment":   "a//b",
	"leading slash":   "/a",
	"trailing slash":  "a/",
	"newline":         "a\nb",
	"escape":          "a\x1b[2Jb",
	"delete":          "a\x7fb",
	"trailing space":  "a ",
	"normal form D":   "cafe\u0301",
	"zero width":      "a\u200bb",
	"direction":       "a\u202eb",
	"two scripts":     "p\u0430ypal", // Cyrillic а
	"fullwidth":       "\uff41bc",
	"not UTF-8":       "a\xffb",
	"too long":        strings.Repeat("a", 513),
	"too many levels": strings.Repeat("a/", 16) + "a",
	"nothing":         "",
}

// pathsNotCanonical checks that the CLI and every service reject the paths in notCanonical, and
// that nothing is stored.
func (l *testbed) pathsNotCanonical() {
	for name, path := range notCanonical {
		l.t.Run(name, func(t *testing.T) {
			r := l.hizo("v", "secret", "put", "ml/"+path, "f=-")
			if r.code != 1 && r.code != 2 || !strings.HasPrefix(r.err, "hizo: ") {
				t.Errorf("put: exit code %d: %s", r.code, r.err)
			}
			if strings.ContainsAny(strings.TrimSuffix(r.err, "\n"), "\x1b\x7f\n\u202e") {
				t.Errorf("the message acts on the terminal: %q", r.err)
			}
			if path == "a\xffb" {
				return // a protobuf string cannot hold invalid UTF-8
			}
			for method, call := range map[string]func() error{
				"put": func() error {
					_, err := l.Secrets().Put(l.ctx(), &hizov1.PutRequest{
						Vault: "ml", Path: path, Fields: map[string][]byte{"f": []byte("v")},
					})
					return err
				},
				"reveal": func() error {
					_, err := l.Secrets().Reveal(l.ctx(), &hizov1.RevealRequest{Vault: "ml", Path: path})
					return err
				},
				"versions": func() error {
					_, err := l.Secrets().Versions(l.ctx(), &hizov1.VersionsRequest{Vault: "ml", Path: path})
					return err
				},
				"destroy": func() error {
					_, err := l.Secrets().Destroy(l.ctx(), &hizov1.ChangeVersionsRequest{
						Vault: "ml", Path: path, Versions: []uint32{1},
					})
					return err
				},
			} {
				if err := call(); !client.IsReason(err, hizov1.ReasonInvalid) {
					t.Errorf("%s: %v, want %s", method, err, hizov1.ReasonInvalid)
				}
			}
		})
	}
	if list := l.must("", "secret", "list", "ml"); strings.Count(list, "\n") != 2 || !strings.Contains(list, "kept") {
		l.t.Errorf("something was stored:\n%s", list)
	}
}

// maxValue is the documented size limit for the field names and values of one version.
const maxValue = 512 << 10

func (l *testbed) valueTooLarge() {
	big := bytes.Repeat([]byte("x"), maxValue-len("f"))
	file := filepath.Join(l.t.TempDir(), "big")
	if err := os.WriteFile(file, append(big, 'x'), 0o600); err != nil {
		l.t.Fatal(err)
	}
	l.rejected(l.hizo("", "secret", "put", "ml/big", "f=@"+file), 2, "524289 bytes", "524288 are allowed")
	if err := os.WriteFile(file, bytes.Repeat(big, 5), 0o600); err != nil { // exceeds the gRPC message size limit
		l.t.Fatal(err)
	}
	if r := l.hizo("", "secret", "put", "ml/big", "f=@"+file); r.code == 0 || r.code == 3 ||
		!strings.HasPrefix(r.err, "hizo: ") {
		l.t.Errorf("above the message limit: exit code %d: %.300s", r.code, r.err)
	}
	l.rejected(l.hizo("", "secret", "get", "ml/big"), 2)
	if err := os.WriteFile(file, big, 0o600); err != nil {
		l.t.Fatal(err)
	}
	l.must("", "secret", "put", "ml/big", "f=@"+file)
	if got := l.must("", "secret", "get", "ml/big", "--field", "f"); got != string(big) {
		l.t.Errorf("the largest value came back with %d bytes of %d", len(got), len(big))
	}
}

func (l *testbed) casConflict() {
	l.must("one", "secret", "put", "ml/cas", "f=-", "--cas", "0")
	l.rejected(l.hizo("never", "secret", "put", "ml/cas", "f=-", "--cas", "0"), 2, "current version is 1",
		"not the expected one")
	l.must("two", "secret", "put", "ml/cas", "f=-", "--cas", "1")
	l.rejected(l.hizo("never", "secret", "put", "ml/cas", "f=-", "--cas", "1"), 2, "current version is 2")
	l.rejected(l.hizo("never", "secret", "put", "ml/cas", "f=-", "--cas", "7"), 2, "current version is 2")
	if got := l.must("", "secret", "get", "ml/cas", "--field", "f"); got != "two" {
		l.t.Errorf("after the conflicts the value is %q", got)
	}
}

// followerAsked checks that a follower redirects the client to the leader.
func (l *testbed) followerAsked() {
	leader, others := l.leader()
	one, err := l.Node(others[0].addr)
	if err != nil {
		l.t.Fatal(err)
	}
	defer one.Close()
	l.await("the follower responds in time", func() error {
		// retry until the deadline, because there may be an election
		ctx, cancel := context.WithTimeout(l.t.Context(), time.Second)
		defer cancel()
		_, err = one.Secrets().Put(ctx, &hizov1.PutRequest{Vault: "ml", Path: "x", Fields: map[string][]byte{"f": nil}})
		// An attempt can report the deadline before the context's timer has fired.
		_, late := errors.AsType[*client.UnknownOutcomeError](err)
		if (late || ctx.Err() != nil) && !client.IsReason(err, hizov1.ReasonNotLeader) {
			return err
		}
		return nil
	})
	if !client.IsReason(err, hizov1.ReasonNotLeader) {
		l.t.Errorf("a client of one follower only: %v, want %s", err, hizov1.ReasonNotLeader)
	}
	l.must("by hint", "--addrs", others[0].addr, "secret", "put", "ml/hint", "f=-")
	if got := l.must("", "--addrs", leader.addr, "secret", "get", "ml/hint", "--field", "f"); got != "by hint" {
		l.t.Errorf("stored through a follower: %q", got)
	}
}
