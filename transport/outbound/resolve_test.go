package outbound

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// serveDNS responds to one query. Every name has the address 192.0.2.1.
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
			Body:   &dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}},
		}}
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
}

// A test cannot replace resolv.conf, so this one walks the list of name servers as package net
// does: in order, with a timeout for each.
func TestFailedNameServersDelayLittle(t *testing.T) {
	const dead, ms = time.Hour, time.Millisecond
	for _, c := range []struct {
		delays []time.Duration // of each name server
		want   time.Duration
	}{
		{[]time.Duration{ms, dead}, ms},
		{[]time.Duration{400 * ms, ms}, 400 * ms},
		{[]time.Duration{dead, ms}, hedgeDelay + ms},
		{[]time.Duration{dead, dead, ms}, hedgeDelay + ms},
		{[]time.Duration{dead, 4000 * ms}, hedgeDelay + 4000*ms},
		{[]time.Duration{4000 * ms, dead}, 4000 * ms}, // the first query is not discarded
	} {
		synctest.Test(t, func(t *testing.T) {
			old := net.DefaultResolver
			defer func() { net.DefaultResolver = old }()
			net.DefaultResolver = &net.Resolver{Dial: func(ctx context.Context, _, server string) (net.Conn, error) {
				delay := c.delays[server[0]-'0']
				if time.Sleep(min(delay, 5*time.Second)); delay == dead {
					return nil, context.DeadlineExceeded
				}
				return nil, nil
			}}
			start := time.Now()
			query := func(ctx context.Context, r *net.Resolver, claim func() bool) (_ bool, err error) {
				for i := range c.delays {
					if _, err = r.Dial(ctx, "udp", fmt.Sprint(i)); err == nil {
						return claim(), nil
					}
				}
				return false, err
			}
			_, err := hedge(t.Context(), query)
			if took := time.Since(start); err != nil || took != c.want {
				t.Errorf("%v: %v after %v, want success after %v", c.delays, err, took, c.want)
			}
			time.Sleep(time.Minute) // let the other attempts end
		})
	}
}

// Lookups and connections use the result of a later query, and check its address exactly once.
func TestLostQueriesAreHedged(t *testing.T) {
	want, errChecked := netip.MustParseAddr("192.0.2.1"), errors.New("checked")
	old := net.DefaultResolver
	defer func() { net.DefaultResolver = old }()
	for name, resolve := range map[string]func(context.Context) []netip.Addr{
		"Lookup": func(ctx context.Context) []netip.Addr {
			found, _ := lookup(ctx, "db.example.")
			return found
		},
		"Dial": func(ctx context.Context) (checked []netip.Addr) {
			_, _ = Guarded(func(_ context.Context, ip netip.Addr) error {
				checked = append(checked, ip)
				return errChecked
			})(ctx, Direct, "db.example.:5432")
			return checked
		},
	} {
		start := time.Now()
		dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
			if time.Since(start) < hedgeDelay {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			client, server := net.Pipe()
			go serveDNS(server)
			return client, nil
		}
		net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: dial}
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second) // less than the resolver's own timeout
		if got := resolve(ctx); !slices.Equal(got, []netip.Addr{want}) {
			t.Errorf("%s: got %v", name, got)
		}
		cancel()
	}
}
