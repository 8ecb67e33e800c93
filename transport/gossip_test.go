package transport

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}

func gossipKey(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }

// gossip starts gossip with short intervals.
func gossip(t testing.TB, cfg GossipConfig) *Gossip {
	t.Helper()
	if cfg.BindAddr == "" {
		cfg.BindAddr = "127.0.0.1:0"
	}
	if cfg.Keys == nil {
		cfg.Keys = [][]byte{gossipKey(1)}
	}
	if cfg.Label == "" {
		cfg.Label = "cluster-1"
	}
	if cfg.CIDRs == nil {
		cfg.CIDRs = loopback
	}
	if cfg.Admit == nil {
		cfg.Admit = func(id string) bool { return len(id) == 1 }
	}
	tune := cfg.tune
	cfg.tune = func(mc *memberlist.Config) {
		mc.ProbeInterval, mc.ProbeTimeout = 100*time.Millisecond, 50*time.Millisecond
		mc.GossipInterval, mc.PushPullInterval = 20*time.Millisecond, 300*time.Millisecond
		// long timeouts, so that a node that stalls is not declared dead
		mc.SuspicionMult, mc.TCPTimeout = 600, 20*time.Second
		mc.GossipToTheDeadTime = time.Minute // how long a dead node's name stays reserved
		if tune != nil {
			tune(mc)
		}
	}
	g, err := NewGossip(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = g.Close() })
	return g
}

// quickDeath configures memberlist to declare an unreachable node dead after two probe intervals.
func quickDeath(mc *memberlist.Config) { mc.SuspicionMult = 2 }

// eventually waits until a condition holds.
func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	poll := time.NewTicker(5 * time.Millisecond)
	defer poll.Stop()
	deadline := time.After(20 * time.Second)
	for !cond() {
		select {
		case <-poll.C:
		case <-deadline:
			t.Fatalf("waited in vain: %s", what)
		}
	}
}

func join(t testing.TB, g, to *Gossip) {
	t.Helper()
	if err := g.Join([]string{to.peerPort()}); err != nil {
		t.Fatal(err)
	}
}

// peerPort returns the peer address that corresponds to this node's gossip address: the same host,
// with the port one lower.
func (g *Gossip) peerPort() string {
	n := g.list.LocalNode()
	return net.JoinHostPort(n.Addr.String(), strconv.Itoa(int(n.Port)-1))
}

// knows reports whether g considers a node alive.
func (g *Gossip) knows(id string) bool {
	_, ok := g.PeerAddrs()[id]
	return ok
}

func TestGossipShowsAddresses(t *testing.T) {
	a := gossip(t, GossipConfig{ID: "a", PeerAddr: "10.0.0.1:1"})
	b := gossip(t, GossipConfig{ID: "b", tune: quickDeath})
	c := gossip(t, GossipConfig{ID: "c", tune: quickDeath})
	join(t, b, a)
	join(t, c, a)
	eventually(t, "everybody knows the others", func() bool {
		return len(a.PeerAddrs()) == 2 && len(b.PeerAddrs()) == 2 && len(c.PeerAddrs()) == 2
	})
	// Poll, because a node that stalls briefly is considered dead until it announces again that it
	// is alive.
	eventually(t, "c knows the address of a", func() bool { return c.said("a") == "10.0.0.1:1" })
	eventually(t, "a knows b and c", func() bool { return a.knows("b") && a.knows("c") })

	a.say(t, "10.0.0.9:1")
	eventually(t, "news spreads", func() bool { return c.said("a") == "10.0.0.9:1" })

	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "b and c see that a is gone", func() bool {
		return !b.knows("a") && !c.knows("a")
	})
}

func (g *Gossip) said(id string) string { return g.PeerAddrs()[id] }

// say makes a node advertise another address, so that tests can see whether its messages arrive.
func (g *Gossip) say(t testing.TB, addr string) {
	t.Helper()
	meta, err := encodeMeta(addr)
	if err != nil {
		t.Fatal(err)
	}
	g.meta = meta // safe without a lock: memberlist reads the metadata only in UpdateNode
	_ = g.list.UpdateNode(time.Nanosecond)
}

func TestGossipKeepsOthersOut(t *testing.T) {
	admit := func(id string) bool { return id == "a" || id == "b" }
	a := gossip(t, GossipConfig{ID: "a", Admit: admit})
	for name, cfg := range map[string]GossipConfig{
		"another key":   {ID: "b", Keys: [][]byte{gossipKey(2)}},
		"another label": {ID: "b", Label: "cluster-2"},
		"no member":     {ID: "x", Admit: func(string) bool { return true }},
	} {
		t.Run(name, func(t *testing.T) {
			g := gossip(t, cfg)
			t.Logf("join says %v", g.Join([]string{a.peerPort()}))
			if len(a.PeerAddrs()) != 0 {
				t.Errorf("a shows %v", a.PeerAddrs())
			}
			if members := a.list.Members(); len(members) != 1 { // check memberlist's own member list too
				t.Errorf("memberlist of a has %d members", len(members))
			}
		})
	}
	// Node b accepts node x and gossips about it. The node under test, a, accepts only b, so it
	// must ignore x.
	b := gossip(t, GossipConfig{ID: "b"})
	x := gossip(t, GossipConfig{ID: "x"})
	join(t, x, b)
	join(t, b, a)
	eventually(t, "a member gets in", func() bool { return a.knows("b") })
	eventually(t, "news of b after it brought x", func() bool {
		b.say(t, "b:1")
		return a.said("b") == "b:1"
	})
	if members := a.list.Members(); len(members) != 2 {
		t.Errorf("memberlist of a has %d members, want a and b", len(members))
	}
	d := delegate{a}
	if err := d.NotifyMerge([]*memberlist.Node{{Name: "x"}, {Name: "y"}}); err == nil {
		t.Error("merged with a list of non-members")
	}
	if err := d.NotifyMerge([]*memberlist.Node{{Name: "x"}, {Name: "b"}}); err != nil {
		t.Errorf("a list with one member and one non-member: %v", err)
	}
}

func TestGossipNetworks(t *testing.T) {
	// Node a allows only a non-loopback network, so nodes on loopback cannot join it.
	a := gossip(t, GossipConfig{
		ID: "a", CIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("127.0.0.1/32")},
	})
	b := gossip(t, GossipConfig{ID: "b", BindAddr: "127.0.0.2:0"})
	_ = b.Join([]string{a.peerPort()})
	if a.knows("b") || len(a.list.Members()) != 1 {
		t.Error("a node from outside the allowed networks is a member")
	}
}

// Gossip does not show the address of a removed member, whatever other nodes announce.
func TestGossipOfARemovedMember(t *testing.T) {
	removed := make(chan struct{})
	a := gossip(t, GossipConfig{ID: "a", Admit: func(id string) bool {
		select {
		case <-removed:
			return id != "b"
		default:
			return true
		}
	}})
	b := gossip(t, GossipConfig{ID: "b"})
	join(t, b, a)
	eventually(t, "a knows b", func() bool { return a.knows("b") })
	close(removed)
	if a.knows("b") || len(a.PeerAddrs()) != 0 {
		t.Error("a shows the address of a removed member")
	}
}

func TestGossipKeyRotation(t *testing.T) {
	old, next := gossipKey(1), gossipKey(2)
	a := gossip(t, GossipConfig{ID: "a"})
	b := gossip(t, GossipConfig{ID: "b"})
	join(t, b, a)
	set := func(g *Gossip, keys ...[]byte) {
		t.Helper()
		if err := g.SetKeys(keys); err != nil {
			t.Fatal(err)
		}
	}
	set(a, old, next)
	set(b, old, next)
	set(a, next, old) // b still encrypts with the old key
	a.say(t, "a:1")
	eventually(t, "b understands the new key", func() bool { return b.said("a") == "a:1" })
	b.say(t, "b:2")
	eventually(t, "a still understands the old one", func() bool { return a.said("b") == "b:2" })
	set(b, next)
	set(a, next)
	// Node c missed the rotation and has only the old key.
	c := gossip(t, GossipConfig{ID: "c"})
	if err := c.Join([]string{a.peerPort()}); err == nil {
		t.Error("joined with the old key")
	}
	d := gossip(t, GossipConfig{ID: "d", Keys: [][]byte{next}})
	join(t, d, b)
	eventually(t, "the new key lets in", func() bool { return a.knows("d") })
	if err := a.SetKeys([][]byte{next[:16]}); !errors.Is(err, ErrGossipKey) {
		t.Errorf("a short key: %v", err)
	}
}

// A node that has been unreachable for long enough can come back with another address.
func TestGossipReclaimsADeadNode(t *testing.T) {
	a := gossip(t, GossipConfig{ID: "a", tune: func(mc *memberlist.Config) {
		quickDeath(mc)
		mc.DeadNodeReclaimTime = 10 * time.Millisecond
	}})
	b := gossip(t, GossipConfig{ID: "b"})
	join(t, b, a)
	eventually(t, "a knows b", func() bool { return a.knows("b") })
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "b is dead", func() bool { return !a.knows("b") })
	again := gossip(t, GossipConfig{ID: "b", PeerAddr: "again:1"})
	eventually(t, "b is back", func() bool {
		_ = again.Join([]string{a.peerPort()})
		return a.said("b") == "again:1"
	})
}

func TestGossipConflictIsReported(t *testing.T) {
	var buf lockedBuffer
	a := gossip(t, GossipConfig{ID: "a", Logger: slog.New(slog.NewTextHandler(&buf, nil))})
	b := gossip(t, GossipConfig{ID: "b", PeerAddr: "first:1"})
	join(t, b, a)
	eventually(t, "a knows b", func() bool { return a.knows("b") })
	other := gossip(t, GossipConfig{ID: "b", PeerAddr: "second:1"})
	_ = other.Join([]string{a.peerPort()})
	eventually(t, "a line about the conflict", func() bool {
		return bytes.Contains(buf.bytes(), []byte("two nodes use one name"))
	})
	if at := a.said("b"); at != "first:1" {
		t.Errorf("the second b took over the name: it is at %s", at)
	}
}

func TestGossipRejectsConfigurations(t *testing.T) {
	good := GossipConfig{
		ID: "a", BindAddr: "127.0.0.1:0", Keys: [][]byte{gossipKey(1)}, Label: "c", CIDRs: loopback,
		Admit: func(string) bool { return true },
	}
	for name, spoil := range map[string]func(*GossipConfig){
		"no id":       func(c *GossipConfig) { c.ID = "" },
		"no key":      func(c *GossipConfig) { c.Keys = nil },
		"16-byte key": func(c *GossipConfig) { c.Keys = [][]byte{gossipKey(1)[:16]} },
		"no label":    func(c *GossipConfig) { c.Label = "" },
		"no networks": func(c *GossipConfig) { c.CIDRs = nil },
		"no admit":    func(c *GossipConfig) { c.Admit = nil },
		"bad address": func(c *GossipConfig) { c.BindAddr = "127.0.0.1" },
		"bad port":    func(c *GossipConfig) { c.BindAddr = "127.0.0.1:70000" },
		"long meta":   func(c *GossipConfig) { c.PeerAddr = strings.Repeat("x", 201) },
		"odd meta":    func(c *GossipConfig) { c.PeerAddr = "a\nb" },
	} {
		cfg := good
		spoil(&cfg)
		if g, err := NewGossip(cfg); err == nil {
			_ = g.Close()
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestMetaGolden(t *testing.T) {
	got, err := encodeMeta("h:1")
	if err != nil {
		t.Fatal(err)
	}
	if want := "0203683a31"; fmt.Sprintf("%x", got) != want {
		t.Errorf("encoded as %x, want %s", got, want)
	}
	b, err := encodeMeta(strings.Repeat("x", maxMetaAddr))
	if err != nil || len(b) > memberlist.MetaMaxSize {
		t.Errorf("the longest has %d bytes, %v", len(b), err)
	}
}

func FuzzDecodeMeta(f *testing.F) {
	for _, addr := range []string{"", "a:1"} {
		b, err := encodeMeta(addr)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte{1, 0, 0xff})
	f.Add([]byte{1, 2, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		addr, err := decodeMeta(b)
		if err != nil {
			return
		}
		again, err := encodeMeta(addr)
		if err != nil {
			t.Fatalf("decoded %q, which cannot be encoded: %v", addr, err)
		}
		if back, err := decodeMeta(again); err != nil || back != addr {
			t.Fatalf("%q came back as %q, %v", addr, back, err)
		}
	})
}

func TestGossipLog(t *testing.T) {
	var buf lockedBuffer
	w := newGossipLog(slog.New(slog.NewTextHandler(&buf, nil)))
	for _, line := range []string{
		"[DEBUG] memberlist: one\n", "[INFO] memberlist: two\n", "[WARN] memberlist: three\n",
		"[ERR] memberlist: four\n", "bare five\n",
	} {
		if n, err := w.Write([]byte(line)); n != len(line) || err != nil {
			t.Fatalf("Write = %d, %v", n, err)
		}
	}
	out := string(buf.bytes())
	for _, want := range []string{
		"level=INFO msg=two", "level=WARN msg=three", "level=WARN msg=four", `level=INFO msg="bare five"`,
	} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing in:\n%s", want, out)
		}
	}
	if strings.Contains(out, "one") {
		t.Errorf("debug lines come through:\n%s", out)
	}
	for range 1000 {
		_, _ = w.Write([]byte("[ERR] memberlist: flood\n"))
	}
	if n := bytes.Count(buf.bytes(), []byte("flood")); n > 40 {
		t.Errorf("%d lines of a flood", n)
	}
}
