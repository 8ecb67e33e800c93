package cluster_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/transport"
)

// A flood of join attempts from a few addresses does not keep other nodes from joining. The flood
// produces only a few audit records, which name its sources.
func TestJoinFloodDoesNotBlockJoins_Slow(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t, clustertest.Options{Nodes: 1})
	c.Init()
	n := c.Nodes[0]
	key := []byte("a key that nobody knows")
	attempt := func(addr net.IP) error {
		ctx := peer.NewContext(t.Context(), &peer.Peer{
			Addr: &net.TCPAddr{IP: addr, Port: 1}, AuthInfo: transport.AuthInfo{
				Peer: transport.Peer{Key: sha256.Sum256(key)},
			},
		})
		ctx, cancel := context.WithCancel(ctx)
		cancel() // a caller that disconnects is audited too
		_, err := n.Joining().Join(ctx, &peerpb.JoinRequest{Node: "n9", PublicKey: key, Secret: make([]byte, 32)})
		return err
	}
	before := n.Store().AuditSize()
	for i := range 400 {
		if err := attempt(net.IPv4(192, 0, 2, byte(i%4))); !errors.Is(err, cluster.ErrJoinToken) &&
			!errors.Is(err, cluster.ErrOverloaded) {
			t.Fatal(err)
		}
	}
	if err := attempt(net.IPv4(198, 51, 100, 1)); !errors.Is(err, cluster.ErrJoinToken) {
		t.Errorf("a node at another address: %v", err)
	}
	ring, err := n.Keyring()
	if err != nil {
		t.Fatal(err)
	}
	records := 0
	c.Await("all attempts on record", func() bool {
		total := uint32(0)
		records = 0
		for rec, err := range n.Store().AuditRecords(before, n.Store().AuditSize()) {
			if err != nil {
				t.Fatal(err)
			}
			if rec.Action != "join" {
				continue
			}
			records, total = records+1, total+rec.Count
			body, err := envelope.OpenAudit(ring, envelope.AuditBind(rec.Principal, rec.Action, rec.Resource),
				rec.Private)
			if err != nil {
				t.Fatal(err)
			}
			if part, err := envelope.DecodePrivatePart(body); err != nil || part.Claims["sources"] == "" ||
				rec.Count == 1 && !part.Addr.IsValid() {
				t.Errorf("the record does not say where the attempt came from: %+v, %v", part, err)
			}
		}
		return total == 401
	})
	if records > 30 {
		t.Errorf("401 attempts are %d records", records)
	}
}

// joinRecords returns the number of audit records about join attempts, and the number of attempts
// that they cover.
func joinRecords(t *testing.T, n *clustertest.Node) (records int, attempts uint32) {
	t.Helper()
	for rec, err := range n.Store().AuditRecords(0, n.Store().AuditSize()) {
		if err != nil {
			t.Fatal(err)
		}
		if rec.Action == "join" {
			records, attempts = records+1, attempts+rec.Count
		}
	}
	return records, attempts
}

func TestExpiredJoinTokenWritesFewRecords(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := clustertest.New(t, clustertest.Options{Nodes: 2, Clock: clock})
	c.Init()
	token := c.Token(c.Nodes[1], time.Minute)
	clock.Advance(2 * time.Minute)
	for range 10 {
		if err := c.Nodes[1].Membership().Join(t.Context(), token); !errors.Is(err, cluster.ErrJoinToken) {
			t.Fatal(err)
		}
	}
	if records, _ := joinRecords(t, c.Nodes[0]); records > 8 {
		t.Errorf("10 attempts are %d records", records)
	}
}

// lineCount is a writer that counts log lines.
type lineCount struct{ atomic.Int64 }

func (l *lineCount) Write(p []byte) (int, error) { l.Add(1); return len(p), nil }

func TestRejectionsOfThePeerPortAreCounted_Slow(t *testing.T) {
	t.Parallel()
	var lines lineCount
	c := clustertest.New(t, clustertest.Options{
		Nodes: 1, Logger: slog.New(slog.NewTextHandler(&lines, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	c.Init()
	n := c.Nodes[0]
	lines.Store(0)
	for i := range byte(60) {
		ctx := peer.NewContext(t.Context(), &peer.Peer{
			Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, i)}, AuthInfo: transport.AuthInfo{},
		})
		if _, err := n.Joining().Join(ctx, &peerpb.JoinRequest{}); !errors.Is(err, cluster.ErrNotAllowed) {
			t.Fatal(err)
		}
	}
	if got := lines.Load(); got > 30 {
		t.Errorf("60 attempts are %d lines in the log", got)
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 1)}}
	for range 64 + 30 {
		conn, err := dialer.Dial("tcp", n.Mux.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	c.Await("attempts without form, and connections that gave way, on record", func() bool {
		_, attempts := joinRecords(t, n)
		return attempts == 60+30
	})
}
