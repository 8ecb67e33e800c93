package transport

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// enter runs the client side of the TLS handshake on conn, with the key of the node `as`. It then
// waits until the server has accepted the stream.
func enter(conn net.Conn, as *Mux, proto string) error {
	tc := tls.Client(conn, &tls.Config{
		Certificates: []tls.Certificate{as.cert}, NextProtos: []string{proto}, InsecureSkipVerify: true,
	})
	_, err := io.ReadFull(tc, make([]byte, 1))
	return err
}

func TestHandshakesOfOneNetworkCountTogether(t *testing.T) {
	p := &pending{limit: 8}
	others := []*fakeConn{{host: "10.0.0.1"}, {host: "2001:db8:6:ff00::1"}}
	for _, c := range others {
		p.add(c)
	}
	for i := range 50 {
		p.add(&fakeConn{host: fmt.Sprintf("2001:db8:6:%x::1", i)})
	}
	for _, c := range others {
		if c.closed {
			t.Errorf("%s gave way to the addresses of one /56", c.host)
		}
	}
}

func TestMembersHaveHandshakesOfTheirOwn(t *testing.T) {
	t.Parallel()
	dir := &members{}
	a := listen(t, "a", dir)
	b := listenWith(t, Config{
		ID: "b", Signer: newKey(t), Directory: dir, HandshakeTimeout: time.Minute, MaxHandshakes: 4,
	}, dir)
	if err := enter(tcp(t, b.Addr()), a, protoPeer); err != nil {
		t.Fatal(err)
	}
	slow, first := tcp(t, b.Addr()), tcpFrom(t, "127.0.1.1", b.Addr())
	for i := range 8 {
		tcpFrom(t, fmt.Sprintf("127.0.2.%d", i+1), b.Addr())
	}
	ended(t, "the oldest handshake of a non-member", first)
	if err := enter(slow, a, protoPeer); err != nil {
		t.Errorf("non-members evicted the handshake of a member: %v", err)
	}
}

func TestJoinersShareSlots(t *testing.T) {
	t.Parallel()
	b := listenWith(t, Config{ID: "b", Signer: newKey(t), Directory: &members{}, MaxJoiners: 2})
	outsider := listen(t, "x", &members{})
	for _, from := range []string{"127.0.1.1", "127.0.1.1", "127.0.2.1"} {
		if err := enter(tcpFrom(t, from, b.Addr()), outsider, protoJoin); err != nil {
			t.Errorf("%s: %v", from, err)
		}
	}
}

func TestPeerPortLimitsCPUOfNonMembers(t *testing.T) {
	t.Parallel()
	dir := &members{}
	a, b := listen(t, "a", dir), listen(t, "b", dir)
	serve(b.Joiners(), func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	serve(b.Peers(), func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	send := func(c net.Conn, err error) error {
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.Write(make([]byte, 48<<20))
		return err
	}
	if send(a.DialJoin(t.Context(), b.Addr().String(), b.Key())) == nil {
		t.Error("the node read 48 MiB of a non-member")
	}
	// The address has exceeded its CPU budget. The limit is lifted once a member authenticates from
	// that address, even on an outgoing stream.
	if _, err := b.DialPeer(t.Context(), "a"); err != nil {
		t.Fatal(err)
	}
	if err := send(a.DialPeer(t.Context(), "b")); err != nil {
		t.Errorf("a member: %v", err)
	}
}

func TestSpliceSharesSlots(t *testing.T) {
	t.Parallel()
	var dir members
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	serve(n1.Clients(), name("1"))
	s := splicer(t, n0, &leadership{id: "n1"}, 2)
	serve(s, name("0"))
	first := tcpFrom(t, "127.0.1.1", s.Addr())
	says(t, first)
	says(t, tcpFrom(t, "127.0.1.1", s.Addr()))
	says(t, tcpFrom(t, "127.0.2.1", s.Addr()))
	ended(t, "the oldest connection of the client that has most", first)
}

// After a failover all clients connect at once, faster than the leader accepts them.
func TestSpliceKeepsABurstOfClients(t *testing.T) {
	t.Parallel()
	var dir members
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	s := splicer(t, n0, &leadership{id: "n1"}, 0)
	serve(s, name("0"))
	var clients []net.Conn
	for range 200 {
		clients = append(clients, tcp(t, s.Addr()))
	}
	eventually(t, "all clients wait at the leader", func() bool { return len(n1.clients.queue) == len(clients) })
	serve(n1.Clients(), name("1"))
	for _, c := range clients {
		says(t, c)
	}
}

func TestGossipSharesItsConnections(t *testing.T) {
	t.Parallel()
	a := gossip(t, GossipConfig{ID: "a", tune: func(mc *memberlist.Config) { mc.TCPTimeout = time.Minute }})
	addr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: int(a.list.LocalNode().Port)}
	var last net.Conn
	for range 40 {
		last = tcpFrom(t, "127.0.1.1", addr)
	}
	ended(t, "a connection above the limit", last)
	if _, err := gossip(t, GossipConfig{ID: "b"}).list.Join([]string{addr.String()}); err != nil {
		t.Errorf("a member: %v", err)
	}
}

func TestGossipPortHasABudget(t *testing.T) {
	t.Parallel()
	mc := &memberlist.Config{BindAddr: "127.0.0.1", Logger: log.New(io.Discard, "", 0)}
	p, err := listenForGossip(mc)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Shutdown()
	go func() {
		for {
			select {
			case c := <-p.StreamCh():
				_, _ = c.Write([]byte{1})
				_ = c.Close()
			case <-p.done:
				return
			}
		}
	}()
	served := func(from string, tries int) (n int64) {
		for range tries {
			c := tcpFrom(t, from, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: mc.BindPort})
			one, _ := io.Copy(io.Discard, c)
			n += one
			_ = c.Close()
		}
		return n
	}
	if busiest, other := served("127.0.1.1", 1000), served("127.0.2.1", 10); busiest > 800 || other != 10 {
		t.Errorf("served %d of 1000 connections of one address, and %d of 10 of another", busiest, other)
	}
}

// lineSizes is a log writer that sends the length of each log line to the channel.
type lineSizes chan int

func (l lineSizes) Write(p []byte) (int, error) { l <- len(p); return len(p), nil }

func TestNonMembersCauseShortLogLines(t *testing.T) {
	t.Parallel()
	sizes := make(lineSizes, 16)
	logger := slog.New(slog.NewTextHandler(sizes, &slog.HandlerOptions{Level: slog.LevelWarn}))
	b := listenWith(t, Config{ID: "b", Signer: newKey(t), Directory: &members{}, Logger: logger})
	protocols := slices.Repeat([]string{strings.Repeat("x", 200)}, 50)
	if tls.Client(tcp(t, b.Addr()), &tls.Config{NextProtos: protocols, InsecureSkipVerify: true}).Handshake() == nil {
		t.Fatal("an unknown protocol is accepted")
	}
	if size := <-sizes; size > 1000 {
		t.Errorf("the line has %d bytes", size)
	}
}

// Above its limit, a member loses its oldest stream of that protocol, and no other stream.
func TestStreamsOfAMemberAreBounded(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		proto   string
		trusted bool
		most    int
	}{{protoPeer, false, 1}, {protoPeer, true, 4}, {protoClients, true, 4}, {protoRaft, true, 32}} {
		dir := &members{}
		a, b, other := listen(t, "a", dir), listen(t, "b", dir), listen(t, "other", dir)
		dir.put(Peer{ID: "a", Addr: a.Addr().String(), Key: a.Key(), Raft: c.trusted, Clients: c.trusted})
		dial := func(from *Mux, to string) *Stream {
			s, err := from.dialMember(t.Context(), to, c.proto)
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		dial(other, "b")
		dial(b, "other")
		oldest := dial(a, "b")
		for range c.most + 2 {
			dial(a, "b")
		}
		if got := count(b, c.proto) - 2; got != c.most {
			t.Fatalf("%+v: %d streams are open", c, got)
		}
		_ = oldest.SetReadDeadline(time.Now().Add(10 * time.Second))
		if _, err := io.Copy(io.Discard, oldest); isTimeout(err) {
			t.Errorf("%+v: the oldest stream is still open", c)
		}
	}
}
