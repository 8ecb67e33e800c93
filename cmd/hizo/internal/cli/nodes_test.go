package cli

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/clustertest"
)

// deadlines is a tracer that records the deadline of the last call that had one.
type deadlines struct{ last atomic.Pointer[time.Time] }

func (d *deadlines) Begin(ctx context.Context, _, _ string) (context.Context, func(codes.Code)) {
	if at, ok := ctx.Deadline(); ok {
		d.last.Store(&at)
	}
	return ctx, func(codes.Code) {}
}

// The error of a slow node says to allow more time, so --timeout must have that effect.
func TestTimeoutAppliesToEachNode(t *testing.T) {
	var seen deadlines
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, Configure: func(c *api.Config) { c.Tracer = &seen },
	})
	dir := t.TempDir()
	s := &Session{Flags: &Globals{
		Addrs: c.Addrs(), CACert: filepath.Join(dir, "ca"), TokenFile: filepath.Join(dir, "token"),
		Timeout: 48 * time.Hour,
	}}
	if err := os.WriteFile(s.Flags.CACert, c.CA, 0o600); err != nil {
		t.Fatal(err)
	}
	if nodes, err := s.QueryNodes(t.Context()); err != nil || nodes[0].Err != nil {
		t.Fatal(nodes, err)
	}
	if left := time.Until(*seen.last.Load()); left < 24*time.Hour {
		t.Errorf("the node got %v", left)
	}
}
