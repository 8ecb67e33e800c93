package client_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// The leader of a real three-node cluster dies while clients write. Every acknowledged put is
// applied exactly once, and every failed put is reported as failed.
func TestFailOverOfARealCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := apitest.Start(t, apitest.Options{})
	c.Vault("ml")
	cl, err := client.New(client.Config{Addrs: c.Addrs(), CA: c.CA, Token: client.Token(c.Engineer.Token)})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()

	const writers, each = 4, 25
	var done sync.WaitGroup
	var first sync.Once
	started := make(chan struct{})
	for w := range writers {
		done.Go(func() {
			for i := range each {
				put, err := cl.Secrets().Put(t.Context(), &hizov1.PutRequest{
					Vault: "ml", Path: fmt.Sprintf("writer/%d", w),
					Fields: map[string][]byte{"f": fmt.Appendf(nil, "%d", i)},
				})
				// Each writer has its own path, so a version above its write count means that a put
				// was applied twice.
				if err != nil || put.GetVersion() != uint32(i+1) {
					t.Errorf("writer %d, put %d: version %d, %v", w, i, put.GetVersion(), err)
					return
				}
				first.Do(func() { close(started) })
			}
		})
	}
	<-started
	c.Kill(c.Leader())
	done.Wait()
	for w := range writers {
		got, err := cl.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{
			Vault: "ml", Path: fmt.Sprintf("writer/%d", w),
		})
		if err != nil || string(got.GetFields()["f"]) != fmt.Sprint(each-1) || got.GetVersion() != each {
			t.Errorf("writer %d: version %d, %v", w, got.GetVersion(), err)
		}
	}
	// A retry with the same request ID takes effect once, even if the first response arrived.
	ctx := client.WithRequestID(t.Context(), client.NewRequestID())
	request := &hizov1.PutRequest{Vault: "ml", Path: "once", Fields: map[string][]byte{"f": []byte("x")}}
	for range 2 {
		if put, err := cl.Secrets().Put(ctx, request); err != nil || put.GetVersion() != 1 {
			t.Errorf("version %d, %v", put.GetVersion(), err)
		}
	}
	if _, err := cl.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "ml", Path: "twice", Fields: request.Fields,
	}); !client.IsReason(err, hizov1.ReasonRequestReused) {
		t.Errorf("one id for two requests: %v", err)
	}
	// Without a quorum, a write fails with an unknown outcome or "no leader". It never succeeds.
	c.Kill(c.Running()[0])
	short, err := client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, Token: client.Token(c.Engineer.Token), Timeout: 3e9,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer short.Close()
	_, err = short.Secrets().Put(t.Context(), request)
	_, unknown := errors.AsType[*client.UnknownOutcomeError](err)
	if !unknown && !client.IsReason(err, hizov1.ReasonNotLeader) {
		t.Errorf("a minority responded with %v", err)
	}
}

// All three nodes forward connections to the leader, so every address reaches the same node. A slow
// login must still be sent only once.
func TestSlowLoginAtNodesThatPassClientsOn_Slow(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := apitest.Start(t, apitest.Options{
		StableLeader: true, Splice: true, Passwords: auth.Params{Memory: 64 << 10, Time: 10, Threads: 1},
	})
	var repeated bytes.Buffer
	cl, err := client.New(client.Config{
		Addrs: c.Addrs(), CA: c.CA, SuspectAfter: 100 * time.Millisecond,
		Timeout: time.Minute,
		Logger:  slog.New(slog.NewTextHandler(&repeated, &slog.HandlerOptions{Level: slog.LevelDebug})),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	if _, err := cl.Auth().Login(t.Context(), &hizov1.LoginRequest{
		User: "alice", Password: []byte(apitest.Password),
	}); err != nil {
		t.Error(err)
	}
	if repeated.Len() > 0 {
		t.Errorf("the login was given up and begun again:\n%s", repeated.String())
	}
}

// Under load, leadership is transferred and a node restarts gracefully. Calls take longer, but none
// fails.
func TestPlannedChangesFailNoCall(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	c := apitest.Start(t, apitest.Options{StableLeader: true})
	c.Vault("ml")
	const clients = 4
	var done sync.WaitGroup
	var acked atomic.Int64
	stop := make(chan struct{})
	for i := range clients {
		cl, err := client.New(client.Config{Addrs: c.Addrs(), CA: c.CA, Token: client.Token(c.Engineer.Token)})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()
		done.Go(func() {
			path := fmt.Sprintf("client/%d", i)
			for n := uint32(1); ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				put, err := cl.Secrets().Put(t.Context(), &hizov1.PutRequest{
					Vault: "ml", Path: path, Fields: map[string][]byte{"f": []byte("x")},
				})
				if err != nil || put.GetVersion() != n {
					t.Errorf("client %d, put %d: version %d, %v", i, n, put.GetVersion(), err)
					return
				}
				got, err := cl.Secrets().Reveal(t.Context(), &hizov1.RevealRequest{Vault: "ml", Path: path})
				if err != nil || got.GetVersion() != n {
					t.Errorf("client %d, reveal %d: version %d, %v", i, n, got.GetVersion(), err)
					return
				}
				acked.Add(1)
			}
		})
	}
	progress := func(what string) {
		before := acked.Load()
		c.Await("calls after "+what, func() bool { return t.Failed() || acked.Load() > before+2*clients })
	}
	progress("the start")
	for range 3 {
		if _, err := c.Engineer.Cluster().TransferLeader(t.Context(), &hizov1.TransferLeaderRequest{}); err != nil {
			t.Error(err)
		}
		progress("a hand-over")
	}
	leader := c.Leader()
	if err := leader.TransferLeadership(t.Context(), ""); err != nil { // hizod also transfers leadership before it closes its listeners
		t.Log(err)
	}
	c.Stop(leader)
	progress("an orderly end")
	c.Restart(leader)
	progress("a return")
	close(stop)
	done.Wait()
}
