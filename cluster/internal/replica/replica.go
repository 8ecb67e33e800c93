// Package replica is the Raft layer of a node: the log, the snapshots, the state machine, group
// commit, and the clients for RPCs to other members. It also declares the configuration, the errors
// and the helpers that the other packages of a node share. It never holds a key.
package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

// Replica is a node's copy of the replicated state, with the Raft instance that maintains it. Open
// and Start set its fields, which do not change afterwards.
type Replica struct {
	Config Config
	Log    *slog.Logger

	Store     *fsm.Store // replicated state; written only by Raft's Apply goroutine
	Logs      *logstore.Store
	Snapshots *snapshot.Store
	Disk      *Disk
	CatchUp   *CatchUp
	Peers     *PeerClients
	Signer    *seal.Signer // signs with the identity key of Config.Seal; nil after OpenOffline

	Raft     *raft.Raft // nil before Start
	Proposer *Proposer  // nil before Start
	Notify   chan bool  // receives true when this node gains leadership, and false when it loses it
	Leaders  LeaderWatch

	Ctx        context.Context // canceled when Stop begins
	Background sync.WaitGroup  // goroutines that Stop waits for

	cancel     context.CancelCauseFunc
	raftConfig *raft.Config
	parallel   *ParallelLog // wrapper around Logs that Raft writes through
	transport  *AppendGuard // nil before Start
	metrics    *eventMetrics
	started    atomic.Bool           // set once Raft is not nil
	stalled    atomic.Pointer[error] // result of Stalled

	reconfiguring sync.Mutex // held by Reconfigure
	fixedTimeouts bool       // set by OverrideTimeouts; guarded by reconfiguring
}

// Open opens the storage in cfg.DataDir, and creates it if necessary. It does not start Raft. The
// caller must have called cfg.SetDefaults.
func Open(cfg Config) (*Replica, error) {
	r := &Replica{
		Config: cfg, Log: cfg.Logger.With("component", "cluster"), Peers: newPeerClients(cfg.Transport),
		Notify: make(chan bool, 16), metrics: newEventMetrics(cfg.Metrics), Signer: seal.NewSigner(cfg.Seal.Identity()),
	}
	for _, dir := range []string{cfg.DataDir, r.Path("state"), r.Path("snapshots"), r.Path("shares")} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("data directory: %w", err)
		}
	}
	r.Disk = openDisk(cfg.DataDir, r.Path("reserve"), cfg.DiskReserve, r.Log)
	r.CatchUp = &CatchUp{Replica: r, needs: map[string]uint64{}}
	var err error
	if r.raftConfig, err = RaftConfig(cfg, r.Notify); err != nil {
		return nil, err
	}
	return r.openStorage()
}

// OpenOffline opens the storage of a stopped node for an offline tool. The returned replica cannot
// be started, and does not monitor or reserve disk space.
func OpenOffline(cfg Config) (*Replica, error) {
	r := &Replica{Config: cfg, Log: cfg.Logger, Disk: &Disk{}, raftConfig: &raft.Config{}}
	r.Disk.status.Store(&DiskStatus{})
	return r.openStorage()
}

// Start starts Raft, the proposer and log compaction.
func (r *Replica) Start() (err error) {
	cfg := r.Config
	r.transport = NewRaftTransport(cfg.Transport.Raft(), r.Snapshots.Newest, cfg.Logger)
	r.parallel = NewParallelLog(retainedLog{Store: r.Logs, catchUp: r.CatchUp, snapshot: r.Snapshots.Newest}, cfg.Halt)
	sender := r.parallel.WrapTransport(snapshotSender{r.transport, r.CatchUp})
	r.Raft, err = raft.NewRaft(r.raftConfig, r.Store, r.parallel, r.Logs, r.parallel.WrapSnapshots(r.Snapshots), sender)
	if err != nil {
		_ = r.transport.Close()
		return fmt.Errorf("start raft: %w", err)
	}
	r.parallel.SetRaft(r.Raft)
	r.started.Store(true)
	r.Proposer = NewProposer(r.Raft, func() int64 { return cfg.Clock().UnixMilli() }, r.Leader, r.IsLeader, cfg.Metrics)
	r.registerGauges(cfg.Metrics)
	r.Leaders.start(r.Raft, r.metrics.leaderChanges)
	r.Background.Go(r.snapshotLoop)
	r.Background.Go(r.watchdogLoop)
	r.Background.Go(r.timeoutLoop)
	r.Background.Go(r.CatchUp.run)
	return nil
}

// Stop stops a started replica. It cancels r.Ctx, calls stopServers, shuts Raft down, and waits for
// the goroutines in r.Background. Call Close afterwards.
func (r *Replica) Stop(stopServers func()) error {
	r.cancel(ErrShutdown)
	stopServers()
	r.Leaders.stop(r.Raft)
	future := r.Raft.Shutdown()
	r.Proposer.Shutdown()
	err := future.Error()
	r.Background.Wait()
	r.Peers.close()
	return errors.Join(err, r.parallel.Flush())
}

// Close closes the storage. Raft must not be running.
func (r *Replica) Close() error {
	r.cancel(ErrShutdown)
	return errors.Join(r.Store.Close(), r.Logs.Close())
}

// Initialized reports whether this node has the state of a cluster.
func (r *Replica) Initialized() bool {
	_, ok := r.Store.Cluster()
	return ok
}

// IsLeader reports whether this node believes that it is the leader. The belief may be stale: only
// committing a record proves leadership.
func (r *Replica) IsLeader() bool { return r.Raft.State() == raft.Leader }

// Path returns the path of a file in the data directory.
func (r *Replica) Path(name string) string { return filepath.Join(r.Config.DataDir, name) }

// Now returns the cluster time that the next log entry would have.
func (r *Replica) Now() time.Time { return nextTime(r.Store, r.Config.Clock) }

func (r *Replica) Leader() LeaderInfo {
	_, id := r.Raft.LeaderWithID()
	if id == "" {
		return LeaderInfo{}
	}
	m, _ := r.Store.Member(string(id))
	return LeaderInfo{ID: string(id), ClientAddr: m.ClientAddr}
}

// Voters returns the sorted IDs of the voters in Raft's latest configuration.
func (r *Replica) Voters() []string {
	var ids []string
	for _, s := range r.Raft.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, string(s.ID))
		}
	}
	slices.Sort(ids)
	return ids
}

// Reconcile calls `step` repeatedly until ctx is done. It calls `step` after each state change that
// Store.Notable signals, but at most once every 50 ms. If nothing changes, it calls `step` every
// 250 ms. After ten seconds without a change or an error, it slows down to once a second. It logs
// all errors except ErrSealed.
func (r *Replica) Reconcile(ctx context.Context, step func() error) {
	const minPause, quietAfter = 50 * time.Millisecond, 10 * time.Second
	lastLogged, failed, active := "", time.Time{}, time.Now()
	for {
		changed := r.Store.Notable()
		if err := step(); err != nil && ctx.Err() == nil && !errors.Is(err, ErrSealed) {
			// Log the error if it differs from the last logged error, or if the previous failure
			// was more than a minute ago.
			if text := err.Error(); text != lastLogged || time.Since(failed) > time.Minute {
				lastLogged = text
				r.Log.Info("background task failed; retrying", "error", err)
			}
			failed = time.Now()
		}
		ended, pause := time.Now(), beat
		if ended.Sub(active) > quietAfter && ended.Sub(failed) > quietAfter {
			pause = time.Second
		}
		select {
		case <-changed:
			active = time.Now()
		case <-time.After(untilBeat(pause, pause)):
		case <-ctx.Done():
			return
		}
		if rest := minPause - time.Since(ended); ctx.Err() != nil || rest > 0 && !Pause(ctx, rest) {
			return
		}
	}
}

func Quorum(voters int) int { return voters/2 + 1 }

func Without(ids []string, id string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(o string) bool { return o == id })
}
