package cluster

import (
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/fsm"
)

// ErrOldFormat means that a build from before the first release wrote a data directory.
var ErrOldFormat = errors.New("an older build wrote this data directory, and this build cannot read it. " +
	"Nothing was changed. Start the older build and run `hizo secret export`, " +
	"then create a new cluster and run `hizo secret import`")

// CheckFormat returns ErrOldFormat if dataDir has a format that no release reads. It writes nothing.
// Call it before anything else opens files in dataDir.
func CheckFormat(dataDir string) error {
	if logstore.HasOldFormat(filepath.Join(dataDir, "raft.db")) {
		return fmt.Errorf("%s: %w", dataDir, ErrOldFormat)
	}
	return nil
}

// openStorage opens the state, the snapshots and the log, and brings the state up to date with them before Raft starts. If the
// state already contains the newest snapshot, Raft need not restore it. That is not always so: a crash may come after a
// snapshot was received and before it was restored.
func (n *Node) openStorage(rc *raft.Config, undo *[]func()) error {
	store, err := fsm.Open(fsm.Options{Dir: n.path("state"), Logger: n.cfg.Logger, Halt: n.cfg.halt, Level: n.cfg.Level, Metrics: n.cfg.Metrics})
	if _, newer := errors.AsType[*fsm.LevelError](err); newer {
		return err
	}
	if err != nil {
		return fmt.Errorf("open the state: %w (snapshots and log contain the whole state: move only %s away, and start again)", err, n.path("state"))
	}
	n.store = store
	*undo = append(*undo, func() { _ = store.Close() })
	snaps, err := fsm.NewSnapshots(store, fsm.SnapshotOptions{Dir: n.path("snapshots"), Logger: n.cfg.Logger, Room: n.disk.fits})
	if err != nil {
		return fmt.Errorf("open the snapshots: %w", err)
	}
	n.snaps = snaps
	logs, err := logstore.Open(n.path("raft.db"), logstore.Config{
		Snapshot: snaps.Newest, Exit: n.cfg.halt, Logger: n.cfg.Logger, Metrics: n.cfg.Metrics, Room: n.disk.take,
	})
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	n.logs = logs
	*undo = append(*undo, func() { _ = logs.Close() })
	if rc.NoSnapshotRestoreOnStart, err = store.Recover(snaps, logs); err != nil {
		return fmt.Errorf("the state on this disk does not agree with its log: %w", err)
	}
	return nil
}

// snapshotLoop takes a snapshot when the log has grown by many bytes. Raft itself counts only entries. The loop also tells Raft
// how many entries to keep after a snapshot. They are for a member that was away shortly. catchUp keeps more if that is needed.
func (n *Node) snapshotLoop() {
	for range Every(n.ctx, time.Second) {
		trailing := min(n.logs.EntriesWithin(trailingBytes), maxTrailing)
		reload := n.raft.ReloadableConfig()
		if reload.TrailingLogs != trailing {
			reload.TrailingLogs = trailing
			if err := n.raft.ReloadConfig(reload); err != nil {
				n.log.Warn("the number of entries that Raft keeps cannot be changed", "error", err)
			}
		}
		if index, _ := n.snaps.Newest(); n.logs.BytesAfter(index) < n.cfg.SnapshotBytes {
			continue
		}
		if err := n.raft.Snapshot().Error(); err != nil {
			n.metrics.snapshotFailures.Inc()
			n.log.Info("no snapshot was taken; the node tries again", "error", err)
		}
	}
}
