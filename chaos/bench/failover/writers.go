package failover

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// writers are clients that write continuously. Each has its own secret, so the number of versions
// shows how many writes took effect.
type writers struct {
	c *testbed.Cluster

	mu      sync.Mutex
	acked   []uint32 // newest acknowledged version, by writer
	acks    []int
	unknown []int
	failed  []error
	trial   *trial
}

// trial holds the measurements of one leader change. A trial begins when the leader is killed or
// told to transfer leadership. It ends when every writer has completed a write that started after
// the old leader was gone.
type trial struct {
	from, gone time.Time     // when the trial began, and when the old leader was gone (zero until then)
	last       time.Time     // latest acknowledgment of any write that began during the trial
	gap        time.Duration // longest interval without an acknowledged write
	stall      time.Duration // latency of the slowest write
	done       []bool        // whether each writer has completed the trial
	left       int
	all        chan struct{}
}

// acked records that a write was acknowledged.
func (t *trial) acked(writer int, begun, ended time.Time) {
	if t == nil || t.left == 0 || ended.Before(t.from) {
		return
	}
	t.stall = max(t.stall, ended.Sub(begun))
	if begun.Before(t.from) {
		return
	}
	t.gap, t.last = max(t.gap, ended.Sub(t.last)), ended
	if t.gone.IsZero() || begun.Before(t.gone) || t.done[writer] {
		return
	}
	t.done[writer] = true
	if t.left--; t.left == 0 {
		close(t.all)
	}
}

func newWriters(c *testbed.Cluster, n int) *writers {
	return &writers{
		c: c, acked: make([]uint32, n), acks: make([]int, n), unknown: make([]int, n), failed: make([]error, n),
	}
}

func newTrial(from time.Time, writers int) *trial {
	return &trial{from: from, last: from, done: make([]bool, writers), left: writers, all: make(chan struct{})}
}

func (w *writers) beginTrial() *trial {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.trial = newTrial(time.Now(), len(w.acked))
	return w.trial
}

// awaitTrial waits until the trial is complete. The `gone` argument is the time at which the old
// leader lost leadership.
func (w *writers) awaitTrial(t *trial, gone time.Time) (gap, stall time.Duration, err error) {
	w.mu.Lock()
	t.gone = gone
	w.mu.Unlock()
	select {
	case <-t.all:
	case <-time.After(30 * time.Second):
		return 0, 0, errors.New("a writer got no response for 30 s")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return t.gap, t.stall, nil
}

func (w *writers) run(ctx context.Context, i int) {
	// Do not use testbed's Cluster.Client, which shortens the client's connect timeout. This
	// benchmark must measure a client with default settings.
	c, err := client.New(client.Config{Addrs: w.c.Addrs(), CA: w.c.CA, Token: client.Token(w.c.Token())})
	if err != nil {
		w.failed[i] = err
		return
	}
	defer c.Close()
	path := fmt.Sprintf("w%d", i)
	for ctx.Err() == nil {
		begun := time.Now()
		r, err := c.Secrets().Put(context.WithoutCancel(ctx), &hizov1.PutRequest{
			Vault: "failover", Path: path, Fields: map[string][]byte{"v": []byte("value")},
		})
		ended := time.Now()
		w.mu.Lock()
		var unknown *client.UnknownOutcomeError
		switch {
		case err == nil:
			w.acked[i], w.acks[i] = r.GetVersion(), w.acks[i]+1
		case errors.As(err, &unknown):
			w.unknown[i]++
		default:
			w.failed[i] = err
		}
		if err == nil {
			w.trial.acked(i, begun, ended)
		}
		w.mu.Unlock()
	}
}

// verify compares the versions in the cluster with the acknowledged writes.
func (w *writers) verify(ctx context.Context) (string, error) {
	acks, unknown := 0, 0
	for i := range w.acked {
		r, err := w.c.Admin.Secrets().Versions(ctx, &hizov1.VersionsRequest{
			Vault: "failover", Path: fmt.Sprintf("w%d", i),
		})
		if err != nil {
			return "", err
		}
		newest := r.GetItems()[len(r.GetItems())-1].GetVersion()
		if newest < w.acked[i] {
			return "", fmt.Errorf("writer %d: version %d was acknowledged, the newest is %d", i, w.acked[i], newest)
		}
		if int(newest) < w.acks[i] || int(newest) > w.acks[i]+w.unknown[i] {
			return "", fmt.Errorf("writer %d: %d writes were acknowledged and %d are unknown, but there are %d versions", i, w.acks[i], w.unknown[i], newest)
		}
		if w.failed[i] != nil {
			return "", fmt.Errorf("writer %d: a call failed: %w", i, w.failed[i])
		}
		acks, unknown = acks+w.acks[i], unknown+w.unknown[i]
	}
	return fmt.Sprintf("%d writes were acknowledged and %d outcomes unknown; every acknowledged write is there, none took effect twice, and no call failed.", acks, unknown), nil
}
