package replica

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/logstore"
)

// A node must stop writing before its disk is full. If a log append fails, the leader steps down
// and its callers do not learn whether their records committed. If a write to the state fails, the
// process exits, and cannot restart until an operator has freed space.
//
// So the node keeps a reserve of disk space. Half of the reserve is held in a placeholder file, the
// ballast, so that other programs cannot use that space. In this table, "free" is the free space,
// and "avail" is the free space plus the ballast:
//
//	avail < reserve        Low: a leader transfers leadership to a voter with enough space, or else
//	                       accepts only those of fsm.Store.MayUseReserve. A follower continues.
//	                       Every node reclaims the space of deleted data (Replica.reclaim).
//	free  < reserve / 8    The node deletes the ballast, and uses its space.
//	avail < reserve / 4    Full: the node appends no commands to its log. Raft resends them later.
//	                       The node still votes, which takes a few bytes. With a reserve below
//	                       24 MiB, this limit is up to 2 MiB higher.
//	avail > reserve * 9/8  The node works normally again, and recreates the ballast.
//
// The node measures free space every DiskCheckInterval, and each time it has appended 1/64 of the
// reserve to the log. Even though each record is written to disk several times, less than 1/8 of
// the reserve is used up between two measurements.
const DiskCheckInterval = 250 * time.Millisecond

// DefaultReserve is a server's default for Config.DiskReserve. On a small file system, the reserve
// is reduced, but never below minReserve. That minimum leaves enough room to flush the state to
// disk and then delete data.
const (
	DefaultReserve = 256 << 20
	minReserve     = 32 << 20
)

// ErrDiskFull means that the leader, or a quorum, lacks disk space. Nothing was proposed.
var ErrDiskFull = errors.New("the leader's disk is nearly full, or too few voters have space: an administrator can still log in and free space (docs/operate/outages.md)")

// DiskStatus is the free space in the file system of the data directory.
type DiskStatus struct {
	// Free is the number of bytes available to this process, including the space held by its
	// placeholder (ballast) file.
	Free    uint64
	Total   uint64 // size of the file system in bytes
	Reserve uint64 // bytes reserved; 0 disables monitoring
	Low     bool   // free space is below the reserve, so this node avoids being the leader
	Full    bool   // almost no space is free, so this node appends no commands to its log
}

// Describe returns a message for operators.
func (d DiskStatus) Describe() string {
	return fmt.Sprintf("%d MiB are free in the file system of data_dir, and %d MiB are reserved: free some space or inodes there. This node then goes on by itself",
		d.Free>>20, d.Reserve>>20)
}

// Disk watches the file system of the data directory.
type Disk struct {
	dir     string
	ballast string // path of the ballast, a placeholder file that occupies half of the reserved space
	reserve uint64
	log     *slog.Logger
	statfs  func(dir string) (free, total uint64, err error)
	probing chan struct{} // capacity 1; full while Probe's write is in progress

	mu          sync.Mutex // serializes Measure
	ballastSize uint64     // size of the ballast in bytes
	failed      bool       // whether the last measurement failed

	appended atomic.Int64 // bytes appended to the log since admitAppend last measured free space

	status          atomic.Pointer[DiskStatus]
	RejectProposals atomic.Bool // set while disk space is low and no other voter can take over leadership
}

// openDisk measures free space for the first time. If space is short, it deletes the placeholder
// (ballast) file, so that the state database has room to open. If reserve is 0, free space is never
// measured.
func openDisk(dir, ballast string, reserve uint64, log *slog.Logger) *Disk {
	d := &Disk{dir: dir, ballast: ballast, reserve: reserve, log: log, statfs: diskSpace, probing: make(chan struct{}, 1)}
	d.status.Store(&DiskStatus{})
	if reserve == 0 {
		if err := os.Remove(ballast); err != nil && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("a file that reserves disk space cannot be deleted", "file", ballast, "error", err)
		}
		return d
	}
	if info, err := os.Stat(ballast); err == nil {
		d.ballastSize = allocated(info)
	}
	if _, total, err := d.statfs(dir); err == nil && total/20 < d.reserve {
		// On a small file system the configured reserve would leave too little space for data.
		d.reserve = min(d.reserve, max(total/20, minReserve))
		log.Info("less disk space is reserved than configured, because the file system is small", "reserve_mib",
			d.reserve>>20)
	}
	d.Measure()
	return d
}

// Status returns the last measurement.
func (d *Disk) Status() DiskStatus { return *d.status.Load() }

// Probe writes and syncs a small file, and returns an error only if ctx is done first. A failed
// write counts as a response, because a node with a full disk can still vote. At most one write is
// in progress, so a paused disk blocks only one thread.
func (d *Disk) Probe(ctx context.Context) error {
	select {
	case d.probing <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	done := make(chan struct{})
	go func() {
		defer func() { <-d.probing; close(done) }()
		path := filepath.Join(d.dir, "probe")
		if f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600); err == nil {
			_, _ = f.Write([]byte{0})
			_ = errors.Join(f.Sync(), f.Close(), os.Remove(path))
		}
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Measure measures free space and updates the status. It creates or deletes the placeholder
// (ballast) file as needed.
func (d *Disk) Measure() DiskStatus {
	d.mu.Lock()
	defer d.mu.Unlock()
	was := d.Status()
	if d.reserve == 0 {
		return was
	}
	free, total, err := d.statfs(d.dir)
	if err != nil {
		if !d.failed {
			d.log.Warn("the free space of data_dir cannot be read", "error", err)
		}
		d.failed = true
		return was
	}
	d.failed = false
	if free < d.reserve/8 {
		free += d.removeBallast()
	}
	now := DiskStatus{Free: free + d.ballastSize, Total: total, Reserve: d.reserve}
	mark := d.reserve
	if was.Low {
		mark += d.reserve / 8 // require extra space to leave the Low status, so that the status does not flap
	}
	now.Low = now.Free < mark
	full := d.fullMark()
	now.Full = now.Free < full || was.Full && now.Free < full+d.reserve/8
	switch {
	case !now.Low && d.ballastSize == 0:
		d.createBallast()
	case now.Low && !was.Low:
		d.log.Error("the disk is nearly full: this node does not lead until there is more space", "free_mib",
			now.Free>>20, "reserve_mib", d.reserve>>20, "dir", d.dir)
	}
	if was.Low && !now.Low {
		d.log.Info("the disk has enough free space again", "free_mib", now.Free>>20)
	}
	if now.Full && !was.Full {
		d.log.Error("the disk is almost full: this node accepts no entries of the log until there is more space",
			"free_mib", now.Free>>20)
	}
	if !now.Low {
		d.RejectProposals.Store(false)
	}
	d.status.Store(&now)
	return now
}

// fullMark returns the amount of free space below which the disk is considered full. This is
// normally a quarter of the reserve. If the reserve is small, the mark is higher than a quarter,
// because the log store needs room to move entries from its journal file into its database.
func (d *Disk) fullMark() uint64 {
	return max(d.reserve/4, min(4<<20+logstore.JournalBytes, d.reserve*3/8))
}

// removeBallast deletes the placeholder file, and returns the number of bytes that this has freed.
// The caller must hold d.mu.
func (d *Disk) removeBallast() (freed uint64) {
	if d.ballastSize == 0 {
		return 0
	}
	if err := os.Remove(d.ballast); err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.log.Error("the reserved disk space cannot be freed", "file", d.ballast, "error", err)
		return 0
	}
	d.log.Warn("this node uses its reserved disk space now")
	freed, d.ballastSize = d.ballastSize, 0
	return freed
}

// makeRoom checks that `size` bytes can be written, counting the reserved space as available. It
// deletes the placeholder (ballast) file if that file's space is needed. It returns an error if
// there is not enough space.
func (d *Disk) makeRoom(size uint64) error {
	const margin = 1 << 20
	s := d.Measure()
	if s.Free < size+margin {
		return fmt.Errorf("not enough disk space for %d MiB more: %s", (size+margin)>>20, s.Describe())
	}
	if s.Free < size+margin+d.reserve/2 {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.removeBallast()
	}
	return nil
}

// admitCompaction returns an error if there is too little space for a compaction of the state
// database to write `size` more bytes. A compaction must not fill the disk, so that an
// administrator can always delete more data.
func (d *Disk) admitCompaction(size int64) error {
	if d.reserve == 0 {
		return nil
	}
	return d.makeRoom(uint64(size) + d.fullMark() + d.reserve/8)
}

// Admit returns ErrDiskFull if the leader has too little disk space to propose a command. If space
// is low, Admit calls mayUseReserve, which reports whether the command is allowed to use the
// reserved space. While the leader is still trying to transfer leadership, all other commands may
// use up to a quarter of the reserve.
func (d *Disk) Admit(mayUseReserve func() bool) error {
	s := d.Status()
	if s.Full || s.Low && (d.RejectProposals.Load() || s.Free < s.Reserve/4*3) && !mayUseReserve() {
		return ErrDiskFull
	}
	return nil
}

// createBallast creates the placeholder file that holds reserved disk space, if the file system
// supports preallocation.
func (d *Disk) createBallast() {
	f, err := os.OpenFile(d.ballast, os.O_RDWR|os.O_CREATE, 0o600)
	if err == nil {
		err = errors.Join(allocate(f, d.reserve/2), f.Close())
	}
	if err != nil {
		_ = os.Remove(d.ballast)
		d.log.Debug("no space can be reserved on this file system", "error", err)
		return
	}
	d.ballastSize = d.reserve / 2
}

// admitAppend returns an error if the disk is too full to append commands of the given size, in
// bytes, to the log.
func (d *Disk) admitAppend(size int) error {
	if d.appended.Add(int64(size)) > int64(d.reserve/64) {
		d.appended.Store(0)
		d.Measure()
	}
	if d.Status().Full {
		return fmt.Errorf("the log accepts no entries: %s", d.Status().Describe())
	}
	return nil
}

// checkSpace returns an error if there is no room for a single large write, such as a snapshot.
func (d *Disk) checkSpace(size int64) error {
	if d.reserve == 0 {
		return nil
	}
	if s := d.Measure(); uint64(max(size, 0)) > s.Free-min(s.Free, d.reserve/2) {
		return fmt.Errorf("not enough disk space for %d MiB more: %s", size>>20, s.Describe())
	}
	return nil
}
