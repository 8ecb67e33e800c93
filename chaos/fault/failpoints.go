package fault

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/probe"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/chaos/workload"
)

// failpoints returns the faults that make a node kill itself at a named failpoint (see package
// probe). Each subsystem has its own fault, so that rarely reached failpoints are tested as often
// as the others.
func failpoints() []Fault {
	var list []Fault
	for _, part := range []string{
		"log", "apply", "propose", "snapshot", "restore", "share", "deal", "root", "rotation",
	} {
		list = append(list, Fault{Name: "failpoint-" + part, Needs: Probes, Patient: true,
			Symptoms: noSymptoms("each node restarts within a second"),
			Set: func(ctx context.Context, s *Env) (Lift, error) {
				return failpoint(ctx, s, part)
			}})
	}
	return list
}

// failpoint arms one failpoint on every node, and restarts the nodes that crash at it. Each node
// crashes at most once, so that the code after the failpoint also runs.
func failpoint(ctx context.Context, s *Env, part string) (Lift, error) {
	var points []string
	for _, p := range probe.Points {
		if strings.HasPrefix(p, part+"/") {
			points = append(points, p)
		}
	}
	point := points[s.Rand.IntN(len(points))]
	pass := 0
	// These failpoints are reached hundreds of times a second, so let a random number of hits pass
	// before the node kills itself.
	if part == "log" || part == "apply" || part == "propose" {
		pass = s.Rand.IntN(200)
	}
	s.Log("%s, after %d", point, pass)
	before, killed := make(map[*testbed.Node]uint64), make(map[*testbed.Node]int)
	for _, n := range s.C.Nodes {
		n.AllowSelfKill(true)
		before[n], killed[n] = n.Control.Fired(), n.SelfKills()
		n.Control.Arm(point, pass)
	}
	watch := background(ctx, func(ctx context.Context) error {
		for testbed.Sleep(ctx, 20*time.Millisecond) {
			for _, n := range s.C.Nodes {
				if !n.Running() && n.Control.Fired() > before[n] &&
					testbed.Sleep(ctx, s.between(100*time.Millisecond, time.Second)) {
					if err := n.Start(); err != nil {
						return err
					}
				}
			}
		}
		return nil
	})
	provoke := background(ctx, func(ctx context.Context) error { return s.provoke(ctx, part) })
	fired := func() bool {
		return slices.ContainsFunc(s.C.Nodes, func(n *testbed.Node) bool { return n.Control.Fired() > before[n] })
	}
	return func(ctx context.Context) error {
		waitFor(ctx, 6*time.Second, fired)
		for _, n := range s.C.Nodes {
			n.Control.Disarm()
		}
		err := provoke(ctx)
		if err == nil {
			err = watch(ctx)
		}
		for _, n := range s.C.Nodes {
			fired := int(n.Control.Fired() - before[n])
			s.CountEffect(fired, "killed at "+point)
			// Wait until n.SelfKills includes the node's exit. Give up after two seconds, because
			// the exit is never counted if another fault killed the process at the same time.
			waitFor(ctx, 2*time.Second, func() bool { return n.SelfKills()-killed[n] >= fired })
			if times := n.SelfKills() - killed[n]; times > fired {
				s.reportViolation("%s died of SIGKILL %d times, and was killed %d times", n.Name, times, fired)
			}
			n.AllowSelfKill(false)
			if err == nil {
				err = n.Start()
			}
		}
		return err
	}, nil
}

// provoke triggers code paths that the normal workload does not reach, so that their failpoints are
// hit. It runs until the fault is lifted. RPC errors are ignored, because nodes crash during the
// calls.
func (s *Env) provoke(ctx context.Context, part string) error {
	switch part {
	case "root":
		s.rotateKeys(ctx, "root")
	case "share", "deal":
		if s.Rand.IntN(2) == 0 {
			s.rotateKeys(ctx, "node-shares")
			return nil
		}
		// Delete a node's key share, which makes the leader distribute new shares. Mark the node as
		// destroyed first, so that no other fault removes a second share in the meantime.
		n := s.follower(ctx)
		if !s.C.MarkDestroyed(n, "share gone") {
			return nil
		}
		if err := n.Stop(syscall.SIGKILL); err != nil {
			return err
		}
		if err := errors.Join(os.RemoveAll(filepath.Join(n.Data(), "shares")), n.InvalidateCache()); err != nil {
			return err
		}
		s.CountSideEffect(1, "shares lost")
		if err := n.Start(); err != nil {
			return err
		}
		testbed.Sleep(ctx, 5*time.Second)
	case "restore":
		// Force a snapshot installation: isolate a follower until the leader has deleted the log
		// entries that the follower needs.
		for ctx.Err() == nil {
			if err := s.C.Net.Set(s.name, s.isolationRules(s.follower(ctx))...); err != nil {
				return err
			}
			s.fill(ctx, 3<<19)
			if err := s.C.Net.Set(s.name); err != nil {
				return err
			}
			testbed.Sleep(ctx, 3*time.Second)
		}
	case "snapshot":
		for testbed.Sleep(ctx, 100*time.Millisecond) {
			s.fill(ctx, 1<<20)
		}
	}
	return nil
}

// rotateKeys requests a key rotation, and retries until a request is accepted.
func (s *Env) rotateKeys(ctx context.Context, subject string) {
	if testbed.Await(ctx, "the key rotation", func(ctx context.Context) error {
		_, err := s.C.Admin.Keys().Rotate(ctx, &hizov1.RotateRequest{Subject: subject})
		return err
	}) == nil {
		s.CountSideEffect(1, "rotations of "+subject)
		testbed.Sleep(ctx, 5*time.Second)
	}
}

// fill writes secrets until the Raft log has grown by about size bytes.
func (s *Env) fill(ctx context.Context, size int) {
	value := slices.Repeat([]byte("0123456789abcdef"), 4096-16)
	put := func(ctx context.Context) error {
		return testbed.Put(ctx, s.C.Admin, workload.Vault, "fill", "f", value)
	}
	for size > 0 && ctx.Err() == nil && testbed.Await(ctx, "the put", put) == nil {
		size -= len(value)
	}
}
