package sink

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hizo/hizo/cluster/internal/stall"
	"github.com/hizo/hizo/fsm"
)

// A system call on a hard NFS mount blocks until the server is back (nfs(5)). While a write hangs,
// the sink must report an error and must not start a second write in that directory. If the sink is
// moved to another directory, it must work immediately.
func TestHungDirectory(t *testing.T) {
	hung, other := t.TempDir(), t.TempDir()
	for _, archive := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			in := func(dir string) fsm.Sink {
				options := fsm.NewTargetOptions(map[string]string{"directory": dir})
				s := fsm.Sink{Name: "siem", Kind: "file", Options: options}
				if archive {
					s.Archive, s.LockFor = true, 1
				}
				return s
			}
			e := New(Config{Kinds: Kinds(), Directories: []string{hung, other}})
			send := func(dir string) error {
				return e.SendTest(t.Context(), fsm.Cluster{}, in(dir), Settings{}.Credential, fsm.AuditRecord{})
			}
			back := make(chan struct{})
			// Simulate a worker that is stopped while its write hangs.
			ctx, stop := context.WithCancel(t.Context())
			if _, err := stall.Run(ctx, destination(in(hung)), func(context.Context) (any, error) {
				stop()
				return <-back, nil
			}); !errors.Is(err, context.Canceled) {
				t.Errorf("the hung write: %v", err)
			}
			if err := send(hung + "/"); err == nil || !strings.Contains(err.Error(), hung) {
				t.Errorf("archive %t, in the hung directory: %v", archive, err)
			}
			if err := send(other); err != nil {
				t.Errorf("archive %t, in another directory: %v", archive, err)
			}
			close(back)
			if err := send(hung); err != nil {
				t.Errorf("archive %t, after the mount is back: %v", archive, err)
			}
		})
	}
}
