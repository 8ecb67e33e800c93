package transport

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// leadership tells a Splicer which node leads. The zero value means that there is no leader.
type leadership struct {
	mu       sync.Mutex
	id, port string
	changed  chan struct{}
}

func (l *leadership) set(id, port string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.id, l.port = id, port
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

func (l *leadership) get() (id, port string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.id, l.port
}

func (l *leadership) next() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.changed
}

func splicer(t *testing.T, m *Mux, l *leadership, most int) *Splicer {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := NewSplicer(ln, SpliceConfig{Mux: m, Leader: l.get, Changed: l.next, MaxConns: most})
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// serve calls handle for each connection of l.
func serve(l net.Listener, handle func(net.Conn)) {
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { handle(c); _ = c.Close() }()
		}
	}()
}

func tcp(t *testing.T, addr net.Addr) *net.TCPConn { return tcpFrom(t, "", addr) }

// tcpFrom connects to addr from the given loopback IP address.
func tcpFrom(t *testing.T, ip string, addr net.Addr) *net.TCPConn {
	t.Helper()
	d := net.Dialer{}
	if ip != "" {
		d.LocalAddr = &net.TCPAddr{IP: net.ParseIP(ip)}
	}
	c, err := d.Dial("tcp", addr.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	return c.(*net.TCPConn)
}

// name returns a connection handler that sends the given name, and then echoes its input.
func name(who string) func(net.Conn) {
	return func(c net.Conn) {
		_, _ = c.Write([]byte(who))
		_, _ = io.Copy(c, c)
	}
}

func says(t *testing.T, c net.Conn) string {
	t.Helper()
	b := make([]byte, 1)
	if _, err := io.ReadFull(c, b); err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func plain(t *testing.T, handle func(net.Conn)) net.Addr {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	serve(ln, handle)
	return ln.Addr()
}

func TestSpliceFollowsTheLeader(t *testing.T) {
	var dir members
	var leader leadership
	n0, n1, n2 := listen(t, "n0", &dir), listen(t, "n1", &dir), listen(t, "n2", &dir)
	serve(n1.Clients(), name("1"))
	serve(n2.Clients(), name("2"))
	older := plain(t, name("3"))
	s := splicer(t, n0, &leader, 0)
	serve(s, name("0"))

	c0 := tcp(t, s.Addr())
	if got := says(t, c0); got != "0" {
		t.Errorf("without a leader %q serves", got)
	}
	before := c0
	for _, next := range []struct{ id, port, who string }{
		{"n1", "", "1"}, {"n2", "", "2"}, {"n3", older.String(), "3"}, {"", "", "0"},
	} {
		leader.set(next.id, next.port)
		if before != c0 {
			ended(t, "a connection to the former leader", before)
		}
		c := tcp(t, s.Addr())
		if got := says(t, c); got != next.who {
			t.Errorf("%q leads, but %q serves", next.who, got)
		}
		echo(t, c, "hello")
		before = c
	}
	echo(t, c0, "connections that stay here go on")
}

func echo(t *testing.T, c net.Conn, text string) {
	t.Helper()
	if _, err := c.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(text))
	if _, err := io.ReadFull(c, got); err != nil || string(got) != text {
		t.Fatalf("echo %q, %v", got, err)
	}
}

// The leader learns each client's address, even if many connections share one stream.
func TestSpliceTellsTheClientsAddress(t *testing.T) {
	var dir members
	leader := leadership{id: "n1"}
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	serve(n1.Clients(), func(c net.Conn) { _, _ = io.WriteString(c, c.RemoteAddr().String()) })
	s := splicer(t, n0, &leader, 0)
	serve(s, name("0"))
	for _, ip := range []string{"127.0.0.9", "127.0.0.10", "127.0.0.11", "127.0.0.9"} {
		c := tcpFrom(t, ip, s.Addr())
		got, err := io.ReadAll(c)
		if err != nil || string(got) != c.LocalAddr().String() {
			t.Errorf("the client %s is seen as %q, %v", c.LocalAddr(), got, err)
		}
	}
	if n := count(n1, protoClients); n != 1 {
		t.Errorf("%d streams for the clients of one follower: each costs signatures by HSMs", n)
	}
}

func TestClientAddresses(t *testing.T) {
	for _, text := range []string{"192.0.2.7:50000", "[2001:db8::7]:1"} {
		a := netip.MustParseAddrPort(text)
		if got, err := parseClientAddr(appendClientAddr(nil, a)); err != nil || got != a {
			t.Errorf("%s is read as %s, %v", a, got, err)
		}
	}
}

// Only members with Peer.Clients may forward client connections, and only with a well-formed client
// address.
func TestWhoMayForwardClients(t *testing.T) {
	var here, there members
	n1 := listen(t, "n1", &here, &there)
	taken := make(chan net.Conn, 1)
	serve(n1.Clients(), func(c net.Conn) { taken <- c })
	n0 := listen(t, "n0", &there) // n0 is not in n1's directory
	if _, err := n0.dialMember(t.Context(), "n1", protoClients); !errors.Is(err, ErrRejected) {
		t.Errorf("a non-member: %v", err)
	}
	here.put(Peer{ID: "n0", Key: n0.Key(), Raft: true})
	if _, err := n0.dialMember(t.Context(), "n1", protoClients); !errors.Is(err, ErrRejected) {
		t.Errorf("a member that is not approved: %v", err)
	}
	here.put(Peer{ID: "n0", Key: n0.Key(), Clients: true})
	p := newPath(n0, "n1", "")
	defer p.end()
	good := appendClientAddr(nil, netip.MustParseAddrPort("192.0.2.7:50000"))
	for what, first := range map[string][]byte{
		"nothing": {}, "too short": good[:17], "too long": append(bytes.Clone(good), 0),
		"no port":    append(bytes.Clone(good[:16]), 0, 0),
		"no address": make([]byte, 18), "text": []byte("192.0.2.7:50000"),
	} {
		call, err := n0.forwarder(p.id).NewStream(t.Context(), &passDesc, passMethod)
		if err != nil {
			t.Fatal(err)
		}
		_ = call.SendMsg(wrapperspb.Bytes(first))
		if err := call.RecvMsg(new(wrapperspb.BytesValue)); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s as an address: %v", what, err)
		}
	}
	select {
	case c := <-taken:
		t.Errorf("%s was accepted as a client", c.RemoteAddr())
	default:
	}
	// If a member loses the permission to forward clients (Peer.Clients), the connections that it
	// has forwarded are closed.
	call, err := n0.forwarder(p.id).NewStream(t.Context(), &passDesc, passMethod, grpc.WaitForReady(true))
	if err != nil {
		t.Fatal(err)
	}
	_ = call.SendMsg(wrapperspb.Bytes(good))
	client := <-taken
	here.put(Peer{ID: "n0", Key: n0.Key()})
	n1.Drop("n0")
	ended(t, "the client of a node that is no longer allowed to forward it", client)
}

func TestSpliceMovesEveryByte(t *testing.T) {
	var dir members
	leader := leadership{id: "n1"}
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	data := make([]byte, 8<<20)
	_, _ = rand.Read(data)
	serve(n1.Clients(), func(c net.Conn) { // send in both directions at once, and close right after the last byte
		got := sha256.New()
		var both sync.WaitGroup
		both.Go(func() { _, _ = c.Write(data) })
		both.Go(func() { _, _ = io.CopyN(got, c, int64(len(data))) })
		both.Wait()
		_, _ = c.Write(got.Sum(nil))
	})
	s := splicer(t, n0, &leader, 0)
	serve(s, name("0"))
	c := tcp(t, s.Addr())
	go func() { _, _ = c.Write(data) }()
	got, err := io.ReadAll(c)
	sum := sha256.Sum256(data)
	if err != nil || !bytes.Equal(got, append(bytes.Clone(data), sum[:]...)) {
		t.Errorf("bytes have changed on the way (%d came), %v", len(got), err)
	}
	eventually(t, "the connection is given back", func() bool { return s.slots.Used() == 0 })
}

// When a client disconnects, its forwarded connection on the leader is closed too.
func TestSpliceEndsWithTheClient(t *testing.T) {
	var dir members
	leader := leadership{id: "n1"}
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	over := make(chan error, 1)
	serve(n1.Clients(), func(c net.Conn) {
		_, err := c.Read(make([]byte, 1))
		over <- err
	})
	s := splicer(t, n0, &leader, 0)
	serve(s, name("0"))
	_ = tcp(t, s.Addr()).Close()
	if err := <-over; !errors.Is(err, io.EOF) {
		t.Errorf("the leader reads %v", err)
	}
	eventually(t, "the connection is given back", func() bool { return s.slots.Used() == 0 })
}

func TestSpliceOfADeadLeader(t *testing.T) {
	var dir members
	n0 := listen(t, "n0", &dir)
	const closed = "127.0.0.1:1"
	dir.put(Peer{ID: "n1", Addr: closed, Key: [32]byte{1}})
	for _, port := range []string{"", closed} {
		s := splicer(t, n0, &leadership{id: "n1", port: port}, 0)
		serve(s, name("0"))
		ended(t, "a client of a dead leader", tcp(t, s.Addr()))
		eventually(t, "the connection is given back", func() bool { return s.slots.Used() == 0 })
	}
}

func TestSpliceIsBounded(t *testing.T) {
	var dir members
	leader := leadership{id: "n1"}
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	serve(n1.Clients(), name("1"))
	s := splicer(t, n0, &leader, 2)
	serve(s, name("0"))
	first := tcp(t, s.Addr())
	says(t, first)
	says(t, tcp(t, s.Addr()))
	for range 3 {
		ended(t, "a connection over the limit", tcp(t, s.Addr()))
	}
	_ = first.Close()
	eventually(t, "room again", func() bool { return s.slots.Used() == 1 })
	if got := says(t, tcp(t, s.Addr())); got != "1" {
		t.Errorf("%q serves", got)
	}
}

// The leader's client address may lead back to this node, for example through a load balancer. This
// node then serves the client itself.
func TestSpliceServesItsOwnConnections(t *testing.T) {
	var dir members
	var leader leadership
	s := splicer(t, listen(t, "n0", &dir), &leader, 0)
	leader.set("n1", s.Addr().String())
	accepts := &counter{Listener: s.Listener}
	s.Listener = accepts
	serve(s, name("0"))
	for range 20 {
		c := tcp(t, s.Addr())
		if got := says(t, c); got != "0" {
			t.Errorf("%q serves", got)
		}
		_ = c.Close()
	}
	if n := accepts.n.Load(); n != 40 {
		t.Errorf("20 clients made %d connections", n)
	}
}

type counter struct {
	net.Listener
	n atomic.Int64
}

func (c *counter) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	if err == nil {
		c.n.Add(1)
	}
	return conn, err
}

// While the leader is unresponsive, the Splicer still accepts connections.
func TestSpliceDialsInTheBackground(t *testing.T) {
	var dir members
	n0 := listen(t, "n0", &dir)
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections but never completes a handshake
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	dir.put(Peer{ID: "n1", Addr: silent.Addr().String(), Key: [32]byte{1}})
	leader := leadership{id: "n1"}
	s := splicer(t, n0, &leader, 0)
	serve(s, name("0"))
	stuck := tcp(t, s.Addr())
	eventually(t, "the first is being passed on", func() bool { return s.slots.Used() == 1 })
	leader.set("", "")
	if got := says(t, tcp(t, s.Addr())); got != "0" {
		t.Errorf("%q serves", got)
	}
	ended(t, "a client of a leader that has gone", stuck)
	eventually(t, "its slot is released", func() bool { return s.slots.Used() == 0 })
	leader.set("n1", "")
	stuck = tcp(t, s.Addr())
	eventually(t, "one is being passed on", func() bool { return s.slots.Used() == 1 })
	_ = s.Close()
	ended(t, "a client that was waiting at Close", stuck)
	if _, err := s.Accept(); err == nil {
		t.Error("Accept after Close succeeded")
	}
}

func TestBrowsersReachOnlyTheLeadersWebPort(t *testing.T) {
	var dir members
	var leader leadership
	n0, n1 := listen(t, "n0", &dir), listen(t, "n1", &dir)
	serve(n1.Clients(), name("c"))
	serve(n1.Browsers(), name("b"))
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := NewSplicer(ln, SpliceConfig{
		Mux: n0, Browsers: true, Leader: leader.get, Leaderless: func() bool { return true }, Changed: leader.next,
	})
	defer s.Close()
	serve(s, name("0"))

	localConns := tcp(t, s.Addr())
	if got := says(t, localConns); got != "0" {
		t.Fatalf("without a leader, %s serves", got)
	}
	leader.set("n1", "")
	if _, err := io.ReadAll(localConns); err != nil {
		t.Errorf("the browser stays at a follower: %v", err)
	}
	passed := tcp(t, s.Addr())
	if got := says(t, passed); got != "b" {
		t.Errorf("%s serves, want the leader's web port", got)
	}

	leader.set("", "") // a late heartbeat briefly leaves no known leader
	if got := says(t, tcp(t, s.Addr())); got != "0" {
		t.Errorf("without a leader, %s serves a new connection", got)
	}
	leader.set("n1", "")
	if _, err := passed.Write([]byte("x")); err != nil || says(t, passed) != "x" {
		t.Errorf("a late heartbeat has cut a browser off: %v", err)
	}
	leader.set("", "")
	if _, err := io.ReadAll(passed); err != nil {
		t.Errorf("the browser stays with a leader that is gone: %v", err)
	}

	leader.set("n1", "")
	_ = n1.Browsers().Close()
	if got, err := io.ReadAll(tcp(t, s.Addr())); len(got) > 0 || err != nil {
		t.Errorf("a leader without a web port: %q, %v", got, err)
	}
}
