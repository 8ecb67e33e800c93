package growth

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

const secrets = 20_000

// populate writes the secrets and grows the audit log to the size in b.records. For speed, it stops
// the cluster and writes the audit records directly into the leader's state. It then restarts all
// nodes from a snapshot of that state.
func (b *bench) populate(ctx context.Context) error {
	if _, err := b.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: "ml"}); err != nil {
		return err
	}
	if err := errors.Join(harness.Repeat(ctx, secrets, 128, b.put),
		harness.Repeat(ctx, 512, 64, b.reveal)); err != nil {
		return err
	}
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	var voters raft.Configuration
	for _, n := range b.Nodes {
		voters.Servers = append(voters.Servers, raft.Server{
			ID: raft.ServerID(n.Name), Address: raft.ServerAddress(n.Name),
		})
		// Stop the followers first. All nodes will restart from the leader's state, so no follower
		// may sign audit records that the leader lacks.
		if n != leader {
			err = errors.Join(err, n.Stop(syscall.SIGKILL))
		}
	}
	if err := errors.Join(err, leader.Stop(syscall.SIGTERM), b.fill(ctx, leader, voters)); err != nil {
		return err
	}
	for _, n := range b.Nodes {
		for _, dir := range []string{"state", "snapshots"} {
			if n != leader {
				err = errors.Join(err, clone(leader.Path("data", dir), n.Path("data", dir)))
			}
		}
	}
	syscall.Sync()
	if err != nil {
		return err
	}
	_, err = b.Restart(ctx)
	return err
}

func (b *bench) fill(ctx context.Context, n *testbed.Node, voters raft.Configuration) (err error) {
	store, err := fsm.Open(fsm.Options{Dir: n.Path("data", "state"), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	var entry fsm.Entry // copies of the log's Reveal records; applied repeatedly to grow the log
	for r, err := range store.AuditRecords(0, store.AuditSize()) {
		if err != nil {
			return err
		}
		if r.Action == "reveal" {
			entry.Records = append(entry.Records,
				fsm.EncodeCommand(fsm.Command{Principal: r.Principal, Audits: []fsm.Audit{{
					Action: r.Action, Resource: r.Resource, Decision: r.Decision, Policies: r.Policies,
					Generation: r.Generation, Private: r.Private,
				}}}))
		}
	}
	if len(entry.Records) == 0 {
		return errors.New("the stopped leader's state has no reveals")
	}
	at := store.Position()
	for int(store.AuditSize()) < b.records && ctx.Err() == nil {
		at.Index, entry.Time = at.Index+1, time.Now().UnixMilli()
		results := store.Apply(&raft.Log{
			Index: at.Index, Term: at.Term, Type: raft.LogCommand, Data: fsm.EncodeEntry(entry),
		})
		if code := results.([]fsm.Result)[0].Code; code != fsm.CodeOK {
			return fmt.Errorf("entry %d: %v", at.Index, code)
		}
		if b.early == 0 || int(store.AuditSize()) < b.records/10 {
			b.early = entry.Time
		}
	}
	snaps, err := store.OpenSnapshots(snapshot.Options{Dir: n.Path("data", "snapshots"), Keep: 1})
	if err != nil {
		return err
	}
	sink, err := snaps.Create(1, at.Index, at.Term, voters, 1, nil)
	if err != nil {
		return err
	}
	point, err := store.Snapshot()
	if err != nil {
		return err
	}
	return point.Persist(sink)
}

// clone copies a directory, replacing anything at the destination. SSTables are hard-linked instead
// of copied, because they are immutable.
func clone(from, to string) error {
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		target := to + strings.TrimPrefix(path, from)
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(target, 0o700)
		case strings.HasSuffix(path, ".sst"):
			return os.Link(path, target)
		}
		data, err := os.ReadFile(path)
		return errors.Join(err, os.WriteFile(target, data, 0o600))
	})
}
