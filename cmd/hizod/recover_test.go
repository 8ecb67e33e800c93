package main

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/fsm"
)

// finished is a fake finisher that counts its calls. cluster.Offline.Finish has its own test.
type finished int

func (f *finished) Finish(context.Context, string) error {
	*f++
	return nil
}

// Finishing an interrupted recovery requires the confirmation code again, and rechecks that the
// lost nodes are unreachable.
func TestUnfinishedRecoveryNeedsConfirmation(t *testing.T) {
	t.Parallel()
	back, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	const address = "127.0.0.1:1" // nothing listens there
	defer back.Close()
	begun := fsm.Recovered{By: "alice", Reason: "fire", Abandoned: []string{"n2", "n3"}}
	for name, test := range map[string]struct {
		addr, confirm string
		want          string // text expected in the output or the error
		carried       finished
	}{
		"nothing said":        {address, "", "--confirm c0de", 0},
		"another code":        {address, "beef", "another plan", 0},
		"one came back":       {back.Addr().String(), "c0de", "still reachable", 0},
		"confirmed, all gone": {address, "c0de", "is finished", 1},
	} {
		plan := &recovery.Plan{Code: "c0de", Lost: []fsm.Member{{ID: "n2", PeerAddr: test.addr}, {ID: "n3"}}}
		var out strings.Builder
		var carried finished
		err := (&recoverCmd{Confirm: test.confirm}).finish(t.Context(), &carried, plan, begun, output{stdout: &out})
		text := out.String()
		if err != nil {
			text += err.Error()
		}
		if !strings.Contains(text, test.want) || carried != test.carried {
			t.Errorf("%s: %s; carried out %d times", name, text, carried)
		}
	}
}

// An interrupted probe does not prove that a node is unreachable.
func TestInterruptedProbeStopsRecovery(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	plan := &recovery.Plan{Code: "c0de", Lost: []fsm.Member{{ID: "n2", PeerAddr: "127.0.0.1:1"}}}
	var carried finished
	err := (&recoverCmd{Confirm: "c0de"}).finish(ctx, &carried, plan, fsm.Recovered{}, quiet)
	if err == nil || carried != 0 {
		t.Errorf("%v; carried out %d times", err, carried)
	}
}
