package fault

import (
	"bytes"
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/disk"
	"github.com/hizo/hizo/chaos/testbed"
)

// diskFaults returns the faults that affect a node's disk.
func diskFaults() []Fault {
	fault := func(name string, symptoms Symptoms, set func(context.Context, *Env) (Lift, error)) Fault {
		return Fault{Name: name, Needs: Disks, Symptoms: symptoms, Set: set}
	}
	return []Fault{
		fault("disk-stall", lists(hizov1.NodeLagging, hizov1.NodeUnreachable), diskStall),
		fault("disk-write-errors", unreachableIfExited, func(ctx context.Context, s *Env) (Lift, error) {
			share := 0.02 + 0.5*s.Rand.Float64()*s.Rand.Float64()
			return badDisk(s, s.victim(ctx), disk.Faults{FailWrite: share, FailSync: share})
		}),
		fault("disk-read-errors", unreachableIfExited, diskReadErrors),
		fault("disk-full", lists(hizov1.NodeDiskLow, hizov1.NodeUnreachable),
			func(ctx context.Context, s *Env) (Lift, error) {
				return badDisk(s, s.victim(ctx), disk.Faults{Full: true})
			}),
		fault("power-loss", unreachable, func(_ context.Context, s *Env) (Lift, error) {
			return powerLoss(s, s.any())
		}),
		fault("power-loss-all", unreachable, func(_ context.Context, s *Env) (Lift, error) {
			return powerLoss(s, s.C.Nodes...)
		}),
	}
}

// victim returns the leader or a follower, each with the same probability.
func (s *Env) victim(ctx context.Context) *testbed.Node {
	if s.Rand.IntN(2) == 0 {
		return s.leader(ctx)
	}
	return s.any()
}

// badDisk makes one node's disk fail for a while. The node may exit with an error message that
// gives the reason. It is restarted once the disk works again.
func badDisk(s *Env, n *testbed.Node, t disk.Faults) (Lift, error) {
	s.Log("%s: %+v", n.Name, t)
	watch, count := s.allowExit(n), countsOf(n.Disk)
	n.Disk.Set(t)
	return func(context.Context) error {
		n.Disk.Set(disk.Faults{})
		for what, times := range countsOf(n.Disk) {
			s.CountEffect(int(times-count[what]), what)
		}
		return watch.end()
	}, nil
}

// diskReadErrors restarts a node while reads from its disk fail. The restart is needed because a
// running node has most data cached.
func diskReadErrors(ctx context.Context, s *Env) (Lift, error) {
	n := s.victim(ctx)
	lift, err := badDisk(s, n, disk.Faults{FailRead: 0.02 + 0.3*s.Rand.Float64()})
	return lift, errors.Join(err, n.Stop(syscall.SIGKILL), n.Start())
}

// exitWatch observes a node that is allowed to exit during a fault.
type exitWatch struct {
	s      *Env
	n      *testbed.Node
	before int           // number of allowed exits before the fault
	logged func() []byte // the node's log since the fault began
}

// allowExit lets a node exit without a violation, and expects `hizo status` to report the node.
func (s *Env) allowExit(n *testbed.Node) exitWatch {
	n.AllowExit(true)
	s.affect(n)
	return exitWatch{s, n, n.AllowedExits(), logSince(n)}
}

func (w exitWatch) exits() int { return w.n.AllowedExits() - w.before }

// end makes further exits of the node an error again, and restarts the node if necessary. If the
// node exited during the fault, its log must contain an error message.
func (w exitWatch) end() error {
	time.Sleep(500 * time.Millisecond) // give a failing node time to exit
	if w.exits() > 0 {
		w.s.CountSideEffect(w.exits(), "the node stopped")
		w.checkMessage()
	}
	w.n.AllowExit(false)
	return w.n.Start()
}

// checkMessage checks that the node's log gives the reason for its exit. A stack trace is not
// enough.
func (w exitWatch) checkMessage() {
	if said := w.logged(); !bytes.Contains(said, []byte("level=ERROR")) && !bytes.Contains(said, []byte("hizod: ")) {
		w.s.reportViolation("%s ended without saying why", w.n.Name)
	}
}

func countsOf(d *disk.Disk) map[string]int64 {
	c := &d.Counts
	return map[string]int64{
		"calls that stalled": c.Stalled.Load(), "writes that failed": c.FailedWrites.Load(),
		"syncs that failed": c.FailedSyncs.Load(),
		"reads that failed": c.FailedReads.Load(), "writes that found no space": c.Full.Load(),
	}
}

// diskStall makes a disk hang. The stall is randomly either shorter or longer than the Raft log's
// disk timeout of 5 s.
func diskStall(ctx context.Context, s *Env) (Lift, error) {
	lift, err := badDisk(s, s.victim(ctx), disk.Faults{Stall: true})
	end := time.Now()
	if s.Rand.IntN(2) == 0 {
		end = end.Add(7 * time.Second)
	} else {
		clear(s.affected) // status lists only a lag of more than 5 s
	}
	return func(ctx context.Context) error {
		testbed.Sleep(ctx, time.Until(end))
		return lift(ctx)
	}, err
}

// powerLoss kills nodes and undoes a random part of their unsynced writes. The nodes must start
// again with everything that they have acknowledged.
func powerLoss(s *Env, nodes ...*testbed.Node) (Lift, error) {
	var errs []error
	for _, n := range nodes {
		errs = append(errs, n.Stop(syscall.SIGKILL))
	}
	s.affect(nodes...)
	for _, n := range nodes {
		pages, names, err := n.Disk.PowerLoss(s.Rand)
		errs = append(errs, err)
		// Record the power loss itself only as a side effect. The fault is considered effective
		// only if data was lost.
		s.CountSideEffect(1, "machines lost their power")
		s.CountEffect(pages, "pages lost")
		s.CountEffect(names, "names lost")
	}
	return restart(nodes), errors.Join(errs...)
}
