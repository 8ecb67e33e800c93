package audit

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/crypto/keyring"
)

// sealingNode is a node that reports itself sealed after a given number of Keyring calls. An export
// calls Keyring once per message.
type sealingNode struct {
	api.Node
	left *atomic.Int64
}

func (n sealingNode) Keyring() (*keyring.Keyring, error) {
	if n.left.Add(-1) < 0 {
		return nil, cluster.ErrSealed
	}
	return n.Node.Keyring()
}

func TestVerifyGoesOnWhereItWasCutOff(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const never = 1 << 40
	var left atomic.Int64
	left.Store(never)
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, CheckpointEvery: 50 * time.Millisecond},
		Wrap:    func(_ string, n api.Node) api.Node { return sealingNode{n, &left} },
	})
	c.FillLog(t, 100, "")
	c.FillLog(t, 2000, strings.Repeat("x", 1000))
	dir := t.TempDir()
	out, err := os.Create(filepath.Join(dir, "out"))
	check(err)
	defer out.Close()
	s := &cli.Session{
		Ctx: t.Context(), Flags: &cli.Globals{Format: "table"}, Stdout: out, Stderr: out, Client: c.Engineer.Client,
	}
	cmd := verifyCmd{Trust: filepath.Join(dir, "trust"), State: filepath.Join(dir, "state")}
	trust, err := cluster.TrustOf(c.Leader().Store())
	check(err)
	check(os.WriteFile(cmd.Trust, []byte(trust.String()), 0o600))

	left.Store(20)
	failure := cmd.Run(s)
	cut, err := readState(cmd.State)
	check(err)
	if cut.Size < 100 || failure == nil ||
		!strings.Contains(failure.Error(), fmt.Sprintf("first %d records", cut.Size)) {
		t.Fatalf("%d records are kept: %v", cut.Size, failure)
	}
	left.Store(never)
	check(cmd.Run(s))
	end, err := readState(cmd.State)
	check(err)
	said, err := os.ReadFile(out.Name())
	check(err)
	if end.Size < 2100 || !strings.Contains(string(said), fmt.Sprintf(" %d, and 0 of them", end.Size-cut.Size)) {
		t.Errorf("from %d to %d records: %s", cut.Size, end.Size, said)
	}
}

// Verification saves its state periodically, because a killed process cannot save it at exit.
func TestVerifyKeepsItsStateOnTheWay(t *testing.T) {
	p := progress{cmd: &verifyCmd{State: filepath.Join(t.TempDir(), "state"), MinSigners: 2}}
	one, two := audit.Signers{"n1": nil}, audit.Signers{"n1": nil, "n2": nil}
	for i, step := range []struct {
		since   time.Duration // time since the last write
		signers audit.Signers
		kept    uint64
	}{{saveInterval, two, 1}, {0, two, 1}, {saveInterval, one, 1}, {saveInterval, two, 4}} {
		p.written = time.Now().Add(-step.since)
		if err := p.onCheckpoint(audit.State{Cluster: "ab", Size: uint64(i + 1), Signers: step.signers}); err != nil {
			t.Fatal(err)
		}
		if state, err := readState(p.cmd.State); state.Size != step.kept {
			t.Errorf("at checkpoint %d the file has %d, want %d: %v", i+1, state.Size, step.kept, err)
		}
	}
}
