package chaos

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/freeport"
)

// joiner returns a node that is not a member yet. The node uses the software seal, so that it runs
// on any machine. The seal's key file alone determines the node's identity, so deleting only the
// data directory yields an empty node with the same key.
func (l *testbed) joiner(name string) *node {
	l.t.Helper()
	dir := l.path("joiners", name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		l.t.Fatal(err)
	}
	n := &node{testbed: l, name: name, dir: dir, addr: freeport.Addr()}
	config := fmt.Sprintf(`node: %s
data_dir: %s
clients: {listen: %s}
peers: {listen: %s}
seal: {type: software, software: {file: %s}}
join: {token_file: %s}
development: true
`, name, n.path("data"), n.addr, freeport.Addr(), n.path("key"), n.path("join-token"))
	write(l.t, n.path("config.yaml"), config, 0o600)
	return n
}

// identity returns the fingerprint of a node's key, and creates the key if necessary.
func (n *node) identity() string {
	n.testbed.t.Helper()
	r := n.hizod("identity")
	if r.code != 0 {
		n.testbed.t.Fatalf("hizod identity: %s", r.err)
	}
	return strings.TrimSpace(r.out)
}

func (n *node) giveToken(text string) {
	n.testbed.t.Helper()
	write(n.testbed.t, n.path("join-token"), text+"\n", 0o600)
}

func (l *testbed) joinToken(name, fingerprint string, more ...string) string {
	l.t.Helper()
	return strings.TrimSpace(l.must("", append([]string{
		"cluster", "join-token", "--node", name, "--fingerprint", fingerprint,
	}, more...)...))
}

// withSecretOf returns a copy of a join token in which the secret is replaced with that of another
// token. The cluster then treats it like a token that another cluster issued.
func withSecretOf(t *testing.T, token, other string) string {
	t.Helper()
	const prefix, secret = "hizojoin_", 17
	decode := func(s string) []byte {
		b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(s, prefix))
		if err != nil || len(b) < secret+32+4 {
			t.Fatalf("join token %q: %v", s, err)
		}
		return b[:len(b)-4]
	}
	b := decode(token)
	copy(b[secret:secret+32], decode(other)[secret:])
	sum := sha256.Sum256(b)
	return prefix + base64.RawURLEncoding.EncodeToString(append(b, sum[:4]...))
}

// waitsForNewToken starts the node, checks that it logs why its join token was rejected, and stops it.
func (n *node) waitsForNewToken(parts ...string) {
	n.testbed.t.Helper()
	before := len(n.log())
	n.start()
	for _, part := range append(parts, "waiting for a new one") {
		n.testbed.await("the node says "+part, func() error { return within(n.log()[before:], part) })
	}
	n.end(syscall.SIGTERM)
}

// TestJoinTokens_Slow checks that a join token is valid for only one key, one node name and one
// cluster. It also checks that the token works only once, and only until it expires.
func TestJoinTokens_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	l.putKept()
	foreign := newTestbed(t, 1)

	n4 := l.joiner("n4")
	key := n4.identity()
	good := l.joinToken("n4", key)
	short := l.joinToken("n4", key, "--ttl", "1s")
	madeShort := time.Now()
	alien := withSecretOf(t, good, foreign.joinToken("n4", key))
	foreign.nodes[0].end(syscall.SIGKILL)

	l.sub("another cluster's", func(l *testbed) {
		n4.giveToken(alien)
		n4.waitsForNewToken("unknown token", "ask for a new one")
	})
	l.sub("another key", func(l *testbed) {
		n4.giveToken(l.joinToken("n4", strings.Repeat("ab", 32)))
		n4.waitsForNewToken("token of another key")
	})
	l.sub("another name", func(l *testbed) {
		n4.giveToken(l.joinToken("n5", key))
		n4.waitsForNewToken("token of another node")
	})
	l.sub("expired", func(l *testbed) {
		l.await("the token has expired", func() error {
			if age := time.Since(madeShort); age < 1100*time.Millisecond {
				return fmt.Errorf("it is %v old", age)
			}
			return nil
		})
		n4.giveToken(short)
		n4.waitsForNewToken("token has expired")
	})
	l.sub("mistyped", func(l *testbed) {
		n4.giveToken(good[:40] + swap(good[40]) + good[41:])
		before := len(n4.log())
		n4.start() // the node keeps running, because the token file can still be corrected
		l.await("the node says what is wrong", func() error {
			return within(n4.log()[before:], "mistyped or cut short")
		})
		n4.end(syscall.SIGTERM)
	})
	l.sub("used", func(l *testbed) {
		n4.giveToken(good)
		n4.start()
		l.await("n4 has joined", func() error { return within(l.must("", "cluster", "members"), "n4") })
		n4.end(syscall.SIGTERM)
		l.must("", "cluster", "remove", "--yes", "n4")
		if err := os.RemoveAll(n4.path("data")); err != nil {
			l.t.Fatal(err)
		}
		n4.waitsForNewToken("token was used")
	})
	members, err := l.Cluster().Members(l.ctx(), &hizov1.MembersRequest{})
	if err != nil || len(members.GetMembers()) != 3 {
		t.Errorf("members after all that: %v, %v; want the first three", members, err)
	}
	if err := within(l.must("", "audit", "search", "--action", "join", "--decision", "failed"),
		"unknown token"); err != nil {
		t.Error(err)
	}
	l.checkKept()
	l.sub("used, with a new token", func(l *testbed) { // follows the advice in the error message
		before := len(n4.log())
		n4.start()
		l.await("n4 waits", func() error { return within(n4.log()[before:], "token was used") })
		n4.giveToken(l.joinToken("n4", key))
		l.await("n4 has joined again", func() error { return within(l.must("", "cluster", "members"), "n4") })
		l.must("", "cluster", "approve", "n4", "--fingerprint", key)
		l.awaitUnsealed(n4)
	})
}

// TestJoinWithoutFounder_Slow checks that a node can join after the membership has changed, so that
// the first entries of the Raft log name members that are no longer current.
func TestJoinWithoutFounder_Slow(t *testing.T) {
	t.Parallel()
	l := newTestbed(t, 3)
	founder := l.nodes[0]
	founder.end(syscall.SIGKILL)
	l.leader() // wait for one of the remaining nodes to become the leader
	n4 := l.joiner("n4")
	key := n4.identity()
	n4.giveToken(l.joinToken("n4", key))
	n4.start()
	l.await("n4 has joined", func() error { return within(l.must("", "cluster", "members"), "n4") })
	l.must("", "cluster", "approve", "n4", "--fingerprint", key)
	l.awaitUnsealed(n4)
}
