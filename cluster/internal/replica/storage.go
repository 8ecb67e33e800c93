package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/snapshot"
)

// ErrOldFormat means that a data directory was written by a pre-release build.
var ErrOldFormat = errors.New("an older build wrote this data directory, and this build cannot read it. " +
	"Nothing was changed. Start the older build and run `hizo secret export`, " +
	"then create a new cluster and run `hizo secret import`")

// CheckFormat returns ErrOldFormat if dataDir was written in an unsupported pre-release format. It
// writes nothing. Call it before anything else opens files in dataDir.
func CheckFormat(dataDir string) error {
	if logstore.HasOldFormat(filepath.Join(dataDir, "raft.db")) {
		return fmt.Errorf("%s: %w", dataDir, ErrOldFormat)
	}
	return nil
}

// openStorage opens the state, the snapshots and the log, and reconciles them before Raft starts.
// Raft is told to restore the latest snapshot only if the state is older than that snapshot, which
// can happen after a crash.
func (r *Replica) openStorage() (_ *Replica, err error) {
	store, err := fsm.Open(fsm.Options{
		Dir: r.Path("state"), Logger: r.Config.Logger, Halt: r.Config.Halt, Level: r.Config.Level,
		Metrics: r.Config.Metrics, Room: r.Disk.admitCompaction,
	})
	if _, newer := errors.AsType[*fsm.LevelError](err); newer {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("open the state: %w (snapshots and log contain the whole state: move only %s away, and start again)", err, r.Path("state"))
	}
	r.Store = store
	defer closeOnError(store, &err)
	snaps, err := store.OpenSnapshots(snapshot.Options{
		Dir: r.Path("snapshots"), Logger: r.Config.Logger, Room: r.Disk.checkSpace,
	})
	if err != nil {
		return nil, fmt.Errorf("open the snapshots: %w", err)
	}
	r.Snapshots = snaps
	logs, err := logstore.Open(r.Path("raft.db"), logstore.Config{
		Snapshot: snaps.Newest, Exit: r.Config.Halt, Logger: r.Config.Logger, Metrics: r.Config.Metrics,
		Room: r.Disk.admitAppend, BlocksFailover: r.BlocksFailover,
	})
	if err != nil {
		return nil, fmt.Errorf("open the log: %w", err)
	}
	r.Logs = logs
	defer closeOnError(logs, &err)
	if r.raftConfig.NoSnapshotRestoreOnStart, err = store.Recover(snaps, logs); err != nil {
		return nil, fmt.Errorf("the state on this disk does not agree with its log: %w", err)
	}
	r.Ctx, r.cancel = context.WithCancelCause(context.Background())
	return r, nil
}

// BlocksFailover reports whether this node leads, and the other voters could replace it: those that
// are reachable and whose disks respond form a quorum. It takes at most diskProbeTimeout, and does
// not use the local disk.
func (r *Replica) BlocksFailover() bool {
	return r.started.Load() && r.IsLeader() && othersHaveQuorum(r.Ctx, r.Config.ID, r.Voters(), r.probeDiskOf)
}

func (r *Replica) probeDiskOf(ctx context.Context, id string) error {
	_, err := r.Peers.Client(id).Status(ctx, &peerpb.StatusRequest{ProbeDisk: true})
	return err
}

const diskProbeTimeout = 2 * time.Second

// othersHaveQuorum probes all voters except the leader, and returns true as soon as the probes of a
// quorum have succeeded.
func othersHaveQuorum(
	ctx context.Context, leader string, voters []string, probe func(ctx context.Context, id string) error,
) bool {
	ctx, cancel := context.WithTimeout(ctx, diskProbeTimeout)
	defer cancel()
	others := Without(voters, leader)
	results := make(chan error, len(others))
	for _, id := range others {
		go func() { results <- probe(ctx, id) }()
	}
	missing := Quorum(len(voters))
	for range others {
		if <-results == nil {
			if missing--; missing == 0 {
				return true
			}
		}
	}
	return false
}

func closeOnError(c io.Closer, err *error) {
	if *err != nil {
		_ = c.Close()
	}
}

// snapshotLoop takes a snapshot whenever the log has grown by Config.SnapshotBytes, because Raft's
// own trigger counts only entries. The loop also adjusts how many entries Raft keeps after a
// snapshot, so that they fit in trailingBytes. While disk space is low, it keeps fewer entries and
// reclaims space.
func (r *Replica) snapshotLoop() {
	var reclaimed reclaimState
	for range Every(r.Ctx, time.Second) {
		disk, keep := r.Disk.Status(), int64(trailingBytes)
		if disk.Low {
			keep = min(keep, int64(disk.Reserve/2))
		}
		trailing := min(r.Logs.EntriesWithin(keep), maxTrailing)
		r.Reconfigure(func(c *raft.Config) { c.TrailingLogs = trailing })
		if disk.Low && r.Initialized() {
			r.reclaimIfDue(&reclaimed, keep)
			continue
		}
		reclaimed = reclaimState{}
		if r.bytesAfterSnapshot() < r.Config.SnapshotBytes {
			continue
		}
		if err := r.Raft.Snapshot().Error(); err != nil {
			r.metrics.snapshotFailures.Inc()
			r.Log.Info("no snapshot was taken; the node tries again", "error", err)
		}
	}
}

func (r *Replica) bytesAfterSnapshot() int64 {
	index, _ := r.Snapshots.Newest()
	return r.Logs.BytesAfter(index)
}

// reclaimState describes the last attempt to reclaim disk space.
type reclaimState struct {
	at      time.Time // zero if there was none since disk space became low
	garbage fsm.Garbage
	failed  bool
}

// reclaimIfDue reclaims disk space if more data has been deleted since the last attempt, or if the
// Raft log has grown by logBytes. After a failed attempt, it retries only when more secret values
// have been deleted or a minute has passed.
func (r *Replica) reclaimIfDue(last *reclaimState, logBytes int64) {
	garbage := r.Store.Garbage()
	due := last.at.IsZero() || garbage != last.garbage || r.bytesAfterSnapshot() >= logBytes
	if last.failed {
		due = garbage.Values != last.garbage.Values || time.Since(last.at) >= time.Minute
	}
	if !due {
		return
	}
	err := r.reclaim()
	*last = reclaimState{at: time.Now(), garbage: garbage, failed: err != nil}
	if err != nil && r.Ctx.Err() == nil {
		r.Log.Warn("disk space could not be reclaimed yet: destroy more secret versions, or free other space",
			"error", err)
	}
}

// reclaim returns the space of deleted data to the file system, and truncates the Raft log. It
// takes a new snapshot after each step of the compaction. Snapshots are hard links to the state's
// files, so the space of a replaced file is freed only when no snapshot links to it anymore.
func (r *Replica) reclaim() error {
	const maxFlush = 8 << 20 // size of the state's memtable, which a snapshot writes to the disk
	for r.Ctx.Err() == nil {
		r.Snapshots.RemoveOlder()
		if err := r.Disk.makeRoom(uint64(min(r.bytesAfterSnapshot(), maxFlush))); err != nil {
			return err
		}
		if err := AwaitFuture(r.Ctx, r.Raft.Snapshot()); err != nil {
			r.metrics.snapshotFailures.Inc()
			return err
		}
		r.Snapshots.RemoveOlder()
		if more, err := r.Store.CompactDeleted(); err != nil || !more {
			return err
		}
	}
	return nil
}
