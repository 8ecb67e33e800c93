package limit

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestBudgetOfManyNetworks(t *testing.T) {
	for name, c := range map[string]struct {
		addr     func(i int) netip.Addr
		want     time.Duration // CPU time granted in 400 s: the burst credits plus the sustained rate
		innocent string
	}{
		"one address": {
			func(int) netip.Addr { return netip.MustParseAddr("192.0.2.1") }, 6 * time.Second, "192.0.2.9",
		},
		"four addresses": {func(i int) netip.Addr {
			return netip.AddrFrom4([4]byte{192, 0, 2, byte(i % 4)})
		}, 9 * time.Second, "192.0.2.9"},
		"one /64": {func(i int) netip.Addr {
			return netip.AddrFrom16([16]byte{0xfd, 15: byte(i)})
		}, 6 * time.Second, "fd00:0:0:1::1"},
		"one /48": {func(i int) netip.Addr {
			return netip.AddrFrom16([16]byte{0xfd, 6: byte(i), 7: byte(i >> 8)})
		}, 12 * time.Second, "fd00:0:1::1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			known := NewKnownNetworks(nil)
			b, used := NewBudget(time.Second, known), time.Duration(0)
			tick := time.Tick(10 * time.Millisecond)
			for i := range 40_000 {
				<-tick
				if b.Allows(c.addr(i)) {
					b.Charge(c.addr(i), 10*time.Millisecond)
					used += 10 * time.Millisecond
				}
				if !b.Allows(netip.MustParseAddr(c.innocent)) {
					t.Fatalf("%s: %s is rejected", name, c.innocent)
				}
			}
			if (used - c.want).Abs() > 100*time.Millisecond {
				t.Errorf("%s used %v, want %v", name, used, c.want)
			}
			known.Add(c.addr(0))
			if !b.Charge(c.addr(0), time.Hour) || !b.Allows(c.addr(0)) {
				t.Errorf("%s: rejected after a login", name)
			}
		})
	}
}

func TestBudgetRemembersFewNetworks(t *testing.T) {
	b := NewBudget(time.Second, NewKnownNetworks(nil))
	for i := range 2 * maxDebts {
		b.Charge(netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}), time.Hour)
	}
	if newcomer := b.Allows(netip.MustParseAddr("192.0.2.1")); len(b.debts) != maxDebts || !newcomer {
		t.Errorf("%d debts; a newcomer is served: %v", len(b.debts), newcomer)
	}
}

// An unauthenticated client that sends data endlessly is disconnected. After that, only a few new
// connections from its address are accepted, so that a legitimate client at the same address still
// has a chance to authenticate.
func TestBytesAreCharged(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()
	rejected := 0
	l := NewBudget(time.Second, NewKnownNetworks(nil)).Listener(tcp, func(netip.Addr) { rejected++ })
	dial := func(from string) net.Conn {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", tcp.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	talker := dial("127.0.0.2")
	go func() { _, _ = talker.Write(make([]byte, 16<<20)); _ = talker.Close() }()
	conn, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, conn); !errors.Is(err, ErrOverBudget) || n > 5<<20 {
		t.Errorf("%d bytes were read: %v", n, err)
	}
	const tries = 1500
	go func() {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP("127.0.0.2")}}
		for i := range tries + 1 {
			if i == tries {
				d.LocalAddr = &net.TCPAddr{IP: net.ParseIP("127.0.0.3")}
			}
			if c, err := d.Dial("tcp", tcp.Addr().String()); err == nil {
				_, _ = c.Write(make([]byte, 4<<10))
				_ = c.Close()
			}
		}
	}()
	lucky := 0
	for ; ; lucky++ {
		if conn, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		if n, err := io.Copy(io.Discard, conn); n != 4<<10 || conn.Close() != nil {
			t.Errorf("%d bytes were read of a new connection: %v", n, err)
		}
		if AddrOf(conn.RemoteAddr()).String() == "127.0.0.3" {
			break
		}
	}
	if lucky == 0 || lucky > tries/20 || lucky+rejected != tries+1 {
		t.Errorf("%d connections have passed, and %d were rejected", lucky, rejected)
	}
}

// Many addresses, each within its own rate limit, together put pressure on the overall limit. A
// client that makes few login attempts must still be allowed.
func TestTotalKeepsRoomForQuietClients(t *testing.T) {
	now := time.Now()
	l := NewLimiter(LimiterConfig{
		Address: Rate{Every: 100 * time.Millisecond, Burst: 60}, Now: func() time.Time { return now },
	}, NewKnownNetworks(nil))
	for step := range 1200 {
		now = now.Add(100 * time.Millisecond)
		for i := range 100 {
			l.Allow(netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}), "")
		}
		if step%100 == 99 && !l.Allow(netip.MustParseAddr("198.51.100.1"), "user/alice").OK {
			t.Fatalf("rejected after %d s", step/10)
		}
	}
}

// Password guessing from one /48 must not lock other networks out of the account. Guessing from
// many networks must not lock out a network from which a client has recently logged in.
func TestGuessesDoNotLockOutTheOwner(t *testing.T) {
	now, known := time.Now(), NewKnownNetworks(nil)
	office := netip.MustParseAddr("198.51.100.1")
	known.Add(office)
	for owner, guesser := range map[netip.Addr]func(i int) netip.Addr{
		netip.MustParseAddr("203.0.113.1"): func(i int) netip.Addr {
			return netip.AddrFrom16([16]byte{0xfd, 6: byte(i), 7: byte(i >> 8)})
		},
		office: func(i int) netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}) },
	} {
		l := NewLimiter(LimiterConfig{Now: func() time.Time { return now }}, known)
		for i := range 10_000 {
			now = now.Add(250 * time.Millisecond)
			l.Allow(guesser(i), "user/alice")
		}
		if v := l.Allow(owner, "user/alice"); !v.OK {
			t.Errorf("the owner at %s: %+v", owner, v)
		}
	}
}
