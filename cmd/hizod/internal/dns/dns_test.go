package dns

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// startServer starts a name server that resolves every name to 192.0.2.N, unless `down` is set.
func startServer(t *testing.T, n byte, down *atomic.Bool) string {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		b := make([]byte, 1500)
		for size, from, err := conn.ReadFrom(b); err == nil; size, from, err = conn.ReadFrom(b) {
			var m dnsmessage.Message
			if down.Load() || m.Unpack(b[:size]) != nil {
				continue
			}
			m.Response, m.Answers = true, []dnsmessage.Resource{{
				Header: dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Class: dnsmessage.ClassINET},
				Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, n}},
			}}
			response, _ := m.Pack()
			_, _ = conn.WriteTo(response, from)
		}
	}()
	return conn.LocalAddr().String()
}

func TestFailedServerIsSkippedUntilItResponds(t *testing.T) {
	var firstDown atomic.Bool
	first, second := startServer(t, 1, &firstDown), startServer(t, 2, new(atomic.Bool))
	s := &servers{list: func() []string { return []string{first, second} }}
	// This resolver always asks for the first server, like a lookup that ends before its second try.
	resolver := &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return s.dial(ctx, network, first)
	}}
	responder := func() byte {
		t.Helper()
		found, err := resolver.LookupNetIP(t.Context(), "ip4", "db.example.")
		if err != nil {
			t.Fatal(err)
		}
		return found[0].As4()[3]
	}
	timeOut := func(server string) {
		conn, err := s.dial(t.Context(), "udp", server)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_ = conn.SetDeadline(time.Now())
		_, _ = conn.Read(make([]byte, 1))
	}

	timeOut(first) // one lost packet
	for end := time.Now().Add(time.Minute); responder() != 1; {
		if time.Now().After(end) {
			t.Fatal("the first server is not used again")
		}
	}
	timeOut(first)
	timeOut(second)
	if got := responder(); got != 1 {
		t.Errorf("after both servers have failed, server %d responded", got)
	}

	firstDown.Store(true)
	s = &servers{list: s.list}
	timeOut(first)
	for range 3 {
		if got := responder(); got != 2 {
			t.Errorf("server %d responded", got)
		}
	}
}

func TestReadServers(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	text := "#nameserver 192.0.2.9\nsearch example\nnameserver 192.0.2.1 # first\nnameserver\t2001:db8::1\nnameserver"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := readServers(path); !slices.Equal(got, []string{"192.0.2.1:53", "[2001:db8::1]:53"}) {
		t.Errorf("got %q", got)
	}
}
