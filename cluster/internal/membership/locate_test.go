package membership

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/transport"
)

// loseFirstQueries replaces the default resolver. Queries of the next 400 ms get no response. Later
// ones get the address 127.0.0.1.
func loseFirstQueries(t *testing.T) {
	old, start := net.DefaultResolver, time.Now()
	t.Cleanup(func() { net.DefaultResolver = old })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		if time.Since(start) < 400*time.Millisecond {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		client, server := net.Pipe()
		go serveDNS(server)
		return client, nil
	}}
}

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
			Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
		}}
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
}

func TestPeersAreFoundDespiteLostQueries(t *testing.T) {
	l, err := transport.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	loseFirstQueries(t)
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second) // less than the resolver's own timeout
	defer cancel()
	conn, err := transport.TCP{}.Dial(ctx, "n1.example.:"+port)
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()

	// The dial has initialized package net's global channels, which must not belong to a bubble.
	synctest.Test(t, func(t *testing.T) {
		loseFirstQueries(t)
		mm := &Manager{log: slog.New(slog.DiscardHandler), cfg: replica.Config{Seeds: func() []string {
			return []string{"n1.example.:1", "n2.example.:2", "[fe80::1%eth0]:3"}
		}}}
		want := []string{"127.0.0.1:1", "127.0.0.1:2", "[fe80::1%eth0]:3"}
		if got := mm.seedAddrs(t.Context()); !slices.Equal(got, want) {
			t.Errorf("got seeds %v, want %v", got, want)
		}
		time.Sleep(time.Minute) // let the lost queries end
	})
}
