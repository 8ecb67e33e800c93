// Package disk simulates a faulty disk that can hang, fail, fill up, and lose unsynced data. It is
// a FUSE file system on top of another directory, so it works with an unmodified hizod and sees
// every change to a file.
//
// A simulated power loss keeps only the guarantees of a journaling file system (fsync(2), and ext4
// with data=ordered):
//
//   - Each page of a file that was written after the last fsync has either its old or its new
//     content. A file that grew has either its old or its new size. Its lost pages read as zeros.
//   - Unsynced creations, renames and removals are kept up to a random point in their sequence. All
//     later ones are lost.
package disk

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Faults describes how the disk misbehaves. The zero value is a healthy disk.
type Faults struct {
	Stall     bool    // whether writes and fsyncs hang
	FailWrite float64 // fraction of the writes that fail with EIO, from 0 to 1
	FailSync  float64 // fraction of fsyncs that fail; their data is lost at the next power loss
	FailRead  float64 // fraction of reads that fail
	Full      bool    // whether operations that need space fail with ENOSPC
	Free      uint64  // if not 0, the free space that statfs(2) reports, in bytes; writes still succeed
}

// Counts holds the number of faults that the disk has injected so far.
type Counts struct {
	Stalled, FailedWrites, FailedSyncs, FailedReads, Full atomic.Int64
}

// Disk is a simulated disk that is mounted on a directory.
type Disk struct {
	Counts Counts

	backing, trash, at string

	mu     sync.Mutex
	faults Faults
	calm   chan struct{} // closed when a stall ends
	files  map[uint64]*unsynced
	names  []change
	kept   int // number of files linked into the trash directory so far
	rng    *rand.Rand
}

// CheckSupport returns an error if this machine or user cannot mount a simulated disk.
func CheckSupport(scratch string) error {
	backing, at := filepath.Join(scratch, "backing"), filepath.Join(scratch, "at")
	if err := errors.Join(os.MkdirAll(backing, 0o700), os.MkdirAll(at, 0o700)); err != nil {
		return err
	}
	d, err := Mount(backing, at)
	if err != nil {
		return err
	}
	return d.Close()
}

// Mount mounts a simulated disk at the directory `at`. The disk stores its files in the directory
// `backing`. Both directories must exist.
func Mount(backing, at string) (*Disk, error) {
	d := &Disk{
		backing: backing, trash: backing + ".trash", at: at, files: map[uint64]*unsynced{},
		// The run's seed is not used here. The order of writes differs between runs, so the faults
		// would not be reproducible anyway.
		rng: rand.New(rand.NewPCG(rand.Uint64(), 0xd15c)),
	}
	if err := os.MkdirAll(d.trash, 0o700); err != nil {
		return nil, err
	}
	return d, d.mount()
}

func (d *Disk) mount() error {
	root := &fs.LoopbackRoot{Path: d.backing}
	top := &node{LoopbackNode: &fs.LoopbackNode{RootData: root}, d: d}
	root.RootNode = top
	second := time.Second
	_, err := fs.Mount(d.at, top, &fs.Options{
		EntryTimeout: &second, AttrTimeout: &second,
		MountOptions: fuse.MountOptions{
			DisableSplice: true, FsName: "chaos", Name: "chaos", DirectMountStrict: true, DisableXAttrs: true,
			MaxWrite: 1 << 20,
		},
	})
	if err != nil {
		return fmt.Errorf("mount a disk at %s: %w", d.at, err)
	}
	return nil
}

// unmount unmounts the disk. It does not wait for processes with open files. The backing directory
// stays as it is.
func (d *Disk) unmount() error {
	if err := unix.Unmount(d.at, unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount %s: %w", d.at, err)
	}
	return nil
}

// Set changes how the disk behaves.
func (d *Disk) Set(t Faults) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case t.Stall && d.calm == nil:
		d.calm = make(chan struct{})
	case !t.Stall && d.calm != nil:
		close(d.calm)
		d.calm = nil
	}
	d.faults = t
}

// enter is called at the start of a disk operation. It blocks while the disk is stalled, and then
// returns the current faults.
func (d *Disk) enter(cancel <-chan struct{}) (Faults, syscall.Errno) {
	d.mu.Lock()
	t, calm := d.faults, d.calm
	d.mu.Unlock()
	if calm == nil {
		return t, 0
	}
	d.Counts.Stalled.Add(1)
	select {
	case <-calm:
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.faults, 0
	case <-cancel:
		return t, syscall.EINTR
	}
}

func (d *Disk) draw(share float64) bool {
	if share <= 0 {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rng.Float64() < share
}

// PowerLoss undoes a random subset of the unsynced changes. It returns the number of lost pages and
// lost directory operations. The program that used the disk must have exited.
func (d *Disk) PowerLoss(rng *rand.Rand) (pages, names int, err error) {
	if err := d.unmount(); err != nil {
		return 0, 0, err
	}
	d.mu.Lock()
	all := rng.IntN(2) == 0 // whether all unsynced changes are lost, or only some
	for ino, u := range d.files {
		n, fail := u.revert(func() bool { return all || rng.IntN(2) == 0 })
		pages += n
		err = errors.Join(err, fail, u.file.Close())
		delete(d.files, ino)
	}
	first := 0
	if !all && len(d.names) > 0 {
		first = rng.IntN(len(d.names) + 1)
	}
	for i := len(d.names) - 1; i >= first; i-- {
		err = errors.Join(err, d.names[i].undo())
		names++
	}
	for _, c := range d.names[:first] {
		c.settle()
	}
	d.names = nil
	d.mu.Unlock()
	return pages, names, errors.Join(err, d.mount())
}

// Forget stops tracking unsynced changes, so that a later PowerLoss does not undo them. Call it
// after emptying the backing directory, while no program uses the disk.
func (d *Disk) Forget() error {
	d.mu.Lock()
	for ino, u := range d.files {
		_ = u.file.Close()
		delete(d.files, ino)
	}
	for _, c := range d.names {
		c.settle()
	}
	d.names = nil
	d.mu.Unlock()
	return errors.Join(d.unmount(), d.mount()) // drops the kernel's cache of the files
}

// Close unmounts the disk.
func (d *Disk) Close() error {
	d.Set(Faults{})
	return errors.Join(d.unmount(), os.RemoveAll(d.trash))
}

// keep creates a hard link to a file in the trash directory, and returns the link's path. A
// simulated power loss uses the link to restore the file if its removal was not synced.
func (d *Disk) keep(path string) (string, error) {
	d.kept++
	aside := filepath.Join(d.trash, fmt.Sprint(d.kept))
	return aside, os.Link(path, aside)
}
