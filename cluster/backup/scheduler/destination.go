package scheduler

import (
	"bytes"
	"context"
	"io"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/stall"
)

// guarded wraps a destination so that its calls cannot block forever, even on a hung mount. A call
// returns when its context is done, or when it has made no progress for stall.Timeout.
type guarded struct{ backup.Destination }

func (g guarded) List(ctx context.Context) ([]backup.Entry, error) {
	return stall.Run(ctx, g.String(), g.Destination.List)
}

func (g guarded) Remove(ctx context.Context, name string) error {
	_, err := stall.Run(ctx, g.String(), func(ctx context.Context) (any, error) {
		return nil, g.Destination.Remove(ctx, name)
	})
	return err
}

func (g guarded) Create(ctx context.Context, name string) (backup.File, error) {
	f := &guardedFile{op: stall.Begin(ctx, g.String())}
	if _, err := stall.Call(f.op, func(ctx context.Context) (_ any, err error) {
		f.file, err = g.Destination.Create(ctx, name)
		return nil, err
	}); err != nil {
		f.Abort()
		return nil, err
	}
	return f, nil
}

func (g guarded) Open(ctx context.Context, name string) (io.ReadCloser, error) {
	r := &guardedReader{op: stall.Begin(ctx, g.String())}
	if _, err := stall.Call(r.op, func(ctx context.Context) (_ any, err error) {
		r.file, err = g.Destination.Open(ctx, name)
		return nil, err
	}); err != nil {
		_ = r.Close()
		return nil, err
	}
	return r, nil
}

type guardedFile struct {
	op        *stall.Operation
	file      backup.File // nil if it could not be created
	committed bool
}

func (f *guardedFile) Write(p []byte) (int, error) {
	own := bytes.Clone(p) // an abandoned call must not use the caller's buffer
	return stall.Call(f.op, func(context.Context) (int, error) { return f.file.Write(own) })
}

func (f *guardedFile) Commit() error {
	_, err := stall.Call(f.op, func(context.Context) (any, error) { return nil, f.file.Commit() })
	if f.committed = err == nil; f.committed {
		f.op.End(func() {})
	}
	return err
}

func (f *guardedFile) Abort() {
	if f.committed {
		return
	}
	f.op.End(func() {
		if f.file != nil {
			f.file.Abort()
		}
	})
}

type guardedReader struct {
	op   *stall.Operation
	file io.ReadCloser // nil if it could not be opened
}

func (r *guardedReader) Read(p []byte) (int, error) {
	own := make([]byte, min(len(p), 64<<10)) // an abandoned call must not use the caller's buffer
	n, err := stall.Call(r.op, func(context.Context) (int, error) { return r.file.Read(own) })
	return copy(p, own[:n]), err
}

func (r *guardedReader) Close() error {
	r.op.End(func() {
		if r.file != nil {
			_ = r.file.Close() // the file was only read
		}
	})
	return nil
}
