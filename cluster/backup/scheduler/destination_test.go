package scheduler

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/internal/stall"
)

// mount is a fake that implements both backup.Destination and backup.File. Each method calls the
// mount function with the method's name.
type mount func(method string)

func (m mount) call(method string) error                            { m(method); return nil }
func (m mount) Create(context.Context, string) (backup.File, error) { return m, m.call("Create") }
func (m mount) Open(context.Context, string) (io.ReadCloser, error) { return m, m.call("Open") }
func (m mount) List(context.Context) ([]backup.Entry, error)        { return nil, m.call("List") }
func (m mount) Remove(context.Context, string) error                { return m.call("Remove") }
func (m mount) Write(p []byte) (int, error)                         { return len(p), m.call("Write") }
func (m mount) Read(p []byte) (int, error)                          { return len(p), m.call("Read") }
func (m mount) Commit() error                                       { return m.call("Commit") }
func (m mount) Close() error                                        { return m.call("Close") }
func (m mount) Abort()                                              { m("Abort") }
func (mount) String() string                                        { return "the mount" }

// useAll calls the methods of a destination as a backup does.
func useAll(ctx context.Context, d backup.Destination) error {
	f, err := d.Create(ctx, "name")
	if err != nil {
		return err
	}
	_, err = f.Write([]byte{1})
	if err = errors.Join(err, f.Commit()); err != nil {
		f.Abort()
		return err
	}
	r, err := d.Open(ctx, "name")
	if err != nil {
		return err
	}
	_, err = r.Read([]byte{0})
	if err := errors.Join(err, r.Close()); err != nil {
		return err
	}
	if _, err := d.List(ctx); err != nil {
		return err
	}
	return d.Remove(ctx, "name")
}

// A system call on a hard NFS mount blocks until the server is back (nfs(5)). The backup must then
// fail, and retries must not start more calls that would block. Backups must work again once the
// server is back.
func TestHungDestination(t *testing.T) {
	for _, hung := range []string{"Create", "Write", "Commit", "Open", "Read", "Close", "List", "Remove"} {
		synctest.Test(t, func(t *testing.T) {
			back := make(chan struct{})
			blocked := make(chan struct{}, 10)
			s, err := New(Config{Destination: mount(func(method string) {
				if method == hung {
					blocked <- struct{}{}
					<-back
				}
			})})
			if err != nil {
				t.Fatal(err)
			}
			for range 2 {
				err := useAll(t.Context(), s.cfg.Destination)
				if !errors.Is(err, stall.ErrStalled) || len(blocked) != 1 {
					t.Errorf("%s: %v, with %d blocked calls", hung, err, len(blocked))
				}
			}
			close(back)
			if err := useAll(t.Context(), s.cfg.Destination); err != nil {
				t.Errorf("after %s has returned: %v", hung, err)
			}
		})
	}
}

// A single write may take hours without timing out, as long as the destination keeps reporting
// progress.
func TestSlowDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if _, err := stall.Run(t.Context(), "slow", func(ctx context.Context) (n int, err error) {
			for range 20 {
				time.Sleep(stall.Timeout - time.Second)
				n, err = stall.Progress(ctx).Read(nil)
			}
			return n, errors.Join(err, ctx.Err())
		}); err != nil {
			t.Error(err)
		}
	})
}
