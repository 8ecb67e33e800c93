package target

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// While DNS hangs, a member stays blocked, and the check leaves time to connect to others.
func TestMembersAreKnownWhileDNSHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		want := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		resolveMember(ctx, "n1.test", func(context.Context, string) ([]netip.Addr, error) { return want, nil })
		got := resolveMember(ctx, "n1.test", func(ctx context.Context, _ string) ([]netip.Addr, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if !slices.Equal(got, want) || ctx.Err() != nil {
			t.Errorf("got %v; the dial's context: %v", got, ctx.Err())
		}
	})
}

// A node whose first check comes while DNS hangs knows the members, also those that joined late.
func TestGuardAfterFailoverWhileDNSHangs(t *testing.T) {
	old := net.DefaultResolver
	defer func() { net.DefaultResolver = old }()
	// Package net creates global channels in its first lookup, which must be outside the bubble.
	offline := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	_, _ = (&net.Resolver{PreferGo: true, Dial: offline}).LookupHost(t.Context(), "a.test.")
	synctest.Test(t, func(t *testing.T) {
		var joined, hangs atomic.Bool
		dial := func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			if !hangs.Load() {
				go serveDNS(server)
			}
			return client, nil
		}
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: dial}
		g := Guard{Cluster: func() []string {
			if !joined.Load() {
				return nil
			}
			return []string{"a.test.", "b.test.", "c.test.", "d.test.", "e.test."}
		}}
		watching, stop := context.WithCancel(t.Context())
		go WatchMembers(watching, g.Cluster)
		synctest.Wait()
		joined.Store(true)
		time.Sleep(15 * time.Second)
		hangs.Store(true)
		for ip, want := range map[string]error{"192.0.2.77": errBlocked, "192.0.2.78": nil} {
			time.Sleep(time.Minute)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			if err := g.check(ctx, netip.MustParseAddr(ip)); !errors.Is(err, want) || ctx.Err() != nil {
				t.Errorf("%s: got %v, want %v; the dial's context: %v", ip, err, want, ctx.Err())
			}
			cancel()
		}
		stop()
		time.Sleep(time.Minute) // let the queries end
	})
}

// serveDNS responds to one query. Every name has the address 192.0.2.77.
func serveDNS(conn net.Conn) {
	defer conn.Close()
	var m dnsmessage.Message
	query := make([]byte, 512)
	if n, _ := conn.Read(query); n < 2 || m.Unpack(query[2:n]) != nil {
		return
	}
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
		m.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
			Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, 77}},
		}}
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
}
