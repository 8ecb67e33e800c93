package cli

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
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

// slowAudit is a tracer that, once it is on, delays each call with a token until its deadline.
type slowAudit struct{ on atomic.Bool }

func (s *slowAudit) Begin(ctx context.Context, _, _ string) (context.Context, func(codes.Code)) {
	if s.on.Load() && len(metadata.ValueFromIncomingContext(ctx, hizov1.MetaAuthorization)) > 0 {
		<-ctx.Done()
	}
	return ctx, func(codes.Code) {}
}

func TestSlowLeaderIsNotUnreachable(t *testing.T) {
	t.Parallel()
	var slow slowAudit
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1}, Configure: func(c *api.Config) { c.Tracer = &slow },
	})
	dir := t.TempDir()
	s := &Session{Flags: &Globals{
		Addrs: c.Addrs(), CACert: filepath.Join(dir, "ca"), TokenFile: filepath.Join(dir, "token"),
	}}
	for path, content := range map[string][]byte{s.Flags.CACert: c.CA, s.Flags.TokenFile: []byte(c.Engineer.Token)} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	slow.on.Store(true)
	nodes, err := s.QueryNodes(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if st := nodes[0].Status; st.GetRole() != "leader" || st.GetTerm() != 0 || len(st.GetWarnings()) != 1 {
		t.Errorf("status %v, error %v", st, nodes[0].Err)
	}
}
