package disk

import (
	"context"
	"os"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// file is an open file. FUSE passthrough is disabled, so that this type sees all I/O. The kernel
// handles locks.
type file struct {
	d     *Disk
	f     *os.File
	inner *fs.LoopbackFile // go-fuse's default implementation of the operations on f
	// mayFail reports whether read errors are injected for this file. It is false for the
	// memory-mapped bbolt database, where a read error would only kill the process with SIGBUS.
	mayFail bool
}

func (h *file) Read(ctx context.Context, buf []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	h.d.mu.Lock()
	share := h.d.faults.FailRead
	h.d.mu.Unlock()
	if h.mayFail && h.d.draw(share) {
		h.d.Counts.FailedReads.Add(1)
		return nil, syscall.EIO
	}
	return h.inner.Read(ctx, buf, off)
}

func (h *file) Write(ctx context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	if errno := h.d.grow(ctx); errno != 0 {
		return 0, errno
	}
	h.d.mu.Lock()
	defer h.d.mu.Unlock()
	if err := h.d.touch(h.f, off, off+int64(len(data))); err != nil {
		return 0, fs.ToErrno(err)
	}
	n, err := h.f.WriteAt(data, off)
	return uint32(n), fs.ToErrno(err)
}

// Fsync marks the written data as synced. It does not sync the backing file, because power losses
// are only simulated.
func (h *file) Fsync(ctx context.Context, _ uint32) syscall.Errno {
	t, errno := h.d.enter(ctx.Done())
	if errno != 0 {
		return errno
	}
	if h.d.draw(t.FailSync) {
		h.d.Counts.FailedSyncs.Add(1)
		h.d.mu.Lock()
		defer h.d.mu.Unlock()
		_ = h.d.failed(h.f) // ignore the error, because the fsync fails with EIO either way
		return syscall.EIO
	}
	h.d.mu.Lock()
	defer h.d.mu.Unlock()
	return fs.ToErrno(h.d.synced(h.f))
}

func (h *file) truncate(size int64) syscall.Errno {
	h.d.mu.Lock()
	defer h.d.mu.Unlock()
	st, err := h.f.Stat()
	if err != nil {
		return fs.ToErrno(err)
	}
	if err := h.d.touch(h.f, min(size, st.Size()), st.Size()); err != nil {
		return fs.ToErrno(err)
	}
	return fs.ToErrno(h.f.Truncate(size))
}

// Allocate reserves space. It may change the size of the file.
func (h *file) Allocate(ctx context.Context, off, size uint64, mode uint32) syscall.Errno {
	if errno := h.d.grow(ctx); errno != 0 {
		return errno
	}
	h.d.mu.Lock()
	defer h.d.mu.Unlock()
	if err := h.d.touch(h.f, 0, 0); err != nil {
		return fs.ToErrno(err)
	}
	return fs.ToErrno(syscall.Fallocate(int(h.f.Fd()), mode, int64(off), int64(size)))
}

func (h *file) Getattr(ctx context.Context, out *fuse.AttrOut) syscall.Errno {
	return h.inner.Getattr(ctx, out)
}

func (h *file) Lseek(ctx context.Context, off uint64, whence uint32) (uint64, syscall.Errno) {
	return h.inner.Lseek(ctx, off, whence)
}

func (h *file) Flush(context.Context) syscall.Errno { return 0 }

func (h *file) Release(ctx context.Context) syscall.Errno { return h.inner.Release(ctx) }
