package cluster

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

// common is what all parts of a node use. Open fills it in, and nothing in it is replaced afterwards.
type common struct {
	cfg   Config
	log   *slog.Logger
	store *fsm.Store // the replicated state; only Raft's goroutine for Apply writes it
	raft  *raft.Raft // nil until Open has started it
	peers *peerClients

	ctx context.Context // ends when Close begins
	wg  sync.WaitGroup  // goroutines that Close waits for
}

// ID returns the id of this node. The principal of its own records is "node/ID".
func (n *common) ID() string { return n.cfg.ID }

// Store returns the replicated state, as far as this node has applied it.
func (n *common) Store() *fsm.Store { return n.store }

// Initialised tells whether this node has the state of a cluster.
func (n *common) Initialised() bool {
	_, ok := n.store.Cluster()
	return ok
}

// IsLeader says whether this node believes that it leads. Only a committed record proves it.
func (n *common) IsLeader() bool { return n.raft.State() == raft.Leader }

// path is where a file of the data directory is.
func (n *common) path(name string) string { return filepath.Join(n.cfg.DataDir, name) }

// now is cluster time as the next log entry will have it.
func (n *common) now() time.Time { return nextTime(n.store, n.cfg.Clock) }

func (n *common) leaderInfo() LeaderInfo {
	_, id := n.raft.LeaderWithID()
	if id == "" {
		return LeaderInfo{}
	}
	info := LeaderInfo{ID: string(id)}
	if m, ok := n.store.Member(string(id)); ok {
		info.ClientAddr = m.ClientAddr
	}
	return info
}

// voters lists the voters of Raft's newest configuration, in order.
func (n *common) voters() []string {
	var ids []string
	for _, s := range n.raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	slices.Sort(ids)
	return ids
}

// reconcile calls step until ctx ends: after each notable change of the state, at most every 50 ms and at least every 300 ms.
func (n *common) reconcile(ctx context.Context, step func() error) {
	const minPause, maxPause = 50 * time.Millisecond, 300 * time.Millisecond
	told, failed := "", time.Time{}
	for {
		changed := n.store.Notable()
		if err := step(); err != nil && ctx.Err() == nil && !errors.Is(err, ErrSealed) {
			// The same error is logged once a minute. Steps without an error in between do not end the minute.
			if text := err.Error(); text != told || time.Since(failed) > time.Minute {
				told = text
				n.log.Info("duty: will try again", "error", err)
			}
			failed = time.Now()
		}
		if !Pause(ctx, minPause) {
			return
		}
		most := time.NewTimer(maxPause - minPause)
		select {
		case <-changed:
			most.Stop()
		case <-most.C:
		case <-ctx.Done():
			most.Stop()
			return
		}
	}
}
