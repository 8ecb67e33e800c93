package chaos

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/hizo/hizo/crypto/shares"
)

// share decrypts the Shamir share of key holder i (1 to 3) with that key holder's private key.
func (l *testbed) share(i int) string {
	l.t.Helper()
	key, err := os.ReadFile(l.path("key-holders", strconv.Itoa(i)+".key"))
	if err != nil {
		l.t.Fatal(err)
	}
	sealed, err := os.ReadFile(l.path("key-holders", strconv.Itoa(i)+".share"))
	if err != nil {
		l.t.Fatal(err)
	}
	identities, err := age.ParseIdentities(bytes.NewReader(key))
	if err != nil {
		l.t.Fatal(err)
	}
	plain, err := age.Decrypt(armor.NewReader(bytes.NewReader(sealed)), identities...)
	if err != nil {
		l.t.Fatal(err)
	}
	text, err := io.ReadAll(plain)
	if err != nil {
		l.t.Fatal(err)
	}
	return strings.TrimSpace(string(text))
}

// enter submits the text of a key share to one node.
func (l *testbed) enter(at *node, text string) result {
	l.t.Helper()
	return l.hizo(text, "--addrs", at.addr, "cluster", "unseal")
}

// TestWrongShares_Slow submits one valid share to a sealed cluster, and then every kind of invalid
// share. Each must be rejected with a reason, without resetting the unseal progress: a second valid
// share unseals the cluster.
func TestWrongShares_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.putKept()
	foreign := newTestbed(t, 1)
	alien := foreign.share(1)
	foreign.nodes[0].end(syscall.SIGKILL)

	// Submit the shares to the leader, because a follower does not audit rejected shares until it
	// becomes the leader.
	at, _ := l.leader()
	l.must("", "cluster", "seal", "--yes")
	for _, n := range l.nodes {
		l.await(n.name+" is sealed", func() error { return n.isSealed() })
	}
	l.rejected(l.hizo("", "secret", "get", "ml/kept", "--field", "f"), 2, "sealed", "hizo cluster unseal")

	first := l.share(1)
	if r := l.enter(at, first); r.code != 0 || !strings.Contains(r.out, "1 of 2") {
		t.Fatalf("the first share: exit code %d\n%s%s", r.code, r.out, r.err)
	}
	changed := func(change func(*shares.Share)) string {
		s, err := shares.ParseText(l.share(2))
		if err != nil {
			t.Fatal(err)
		}
		change(&s)
		text, err := s.Text()
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	second := l.share(2)
	for _, c := range []struct {
		name, text string
		parts      []string
	}{
		{"same share twice", first, []string{"share number 1 was given twice"}},
		{"wrong under its number", changed(func(s *shares.Share) { s.Index = 3 }), []string{"wrong share", "number 3"}},
		{"number nobody has", changed(func(s *shares.Share) { s.Index = 9 }), []string{"wrong share", "number 9"}},
		{"another cluster", alien, []string{"another cluster"}},
		{"another epoch", changed(func(s *shares.Share) { s.Deal[0] ^= 1 }), []string{"another share set"}},
		{"a node's share", changed(func(s *shares.Share) { s.Set = shares.NodeSet }), []string{"other set"}},
		{"mistyped", second[:20] + swap(second[20]) + second[21:], []string{"checksum"}},
		{"cut short", second[:40], []string{"checksum", "40 characters"}},
		{"something else", "hunter2", []string{"not a share"}},
	} {
		l.sub(c.name, func(l *testbed) {
			r := l.enter(at, c.text)
			l.rejected(r, 2, c.parts...)
			if strings.Contains(r.err, c.text) {
				l.t.Error("the message repeats what was entered")
			}
			l.await(at.name+" says that it is still sealed", at.isSealed)
		})
	}
	if r := l.enter(at, second); r.code != 0 || !strings.Contains(r.out, "sealed  no") {
		t.Fatalf("the second right share: exit code %d\n%s%s", r.code, r.out, r.err)
	}
	l.awaitUnsealed(l.nodes...)
	l.checkKept()
	// If a file has a valid and an invalid share, the error names the invalid share.
	file := filepath.Join(t.TempDir(), "share")
	write(t, file, alien+"\n", 0o600)
	l.rejected(l.hizo("", "cluster", "unseal", "--share-file", file), 2, "another cluster")
	l.await("the rejected shares are audited", func() error {
		return within(l.must("", "audit", "search", "--action", "cluster.unseal", "--decision", "failed"),
			"share rejected")
	})
	l.must("", "audit", "verify")
}

// swap returns a different letter of the bech32 alphabet.
func swap(c byte) string {
	if c == 'q' {
		return "p"
	}
	return "q"
}
