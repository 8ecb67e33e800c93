package fault

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/probe"
	"github.com/hizo/hizo/chaos/testbed"
)

// sealFaults returns the faults in which the seals of all nodes fail together. A seal is the HSM,
// TPM or key file that protects a node's keys.
func sealFaults() []Fault {
	fault := func(name string, run func(context.Context, *Env, *testbed.Node) error) Fault {
		return alone(Fault{Name: name, Needs: Probes, Long: true, Symptoms: lists(hizov1.NodeSealFailing)}, run)
	}
	return []Fault{
		fault("seals-hang", func(ctx context.Context, s *Env, leader *testbed.Node) error {
			return sealOutage(ctx, s, leader, probe.SealHangs)
		}),
		fault("seals-refuse", func(ctx context.Context, s *Env, leader *testbed.Node) error {
			return sealOutage(ctx, s, leader, probe.SealRefuses)
		}),
		fault("seals-kill-leader", killLeaderWithoutSeals),
	}
}

// failSeals makes all seals fail until the returned function is called.
func (s *Env) failSeals(ctx context.Context, mode probe.SealMode) (repair func()) {
	testbed.Sleep(ctx, 4*time.Second) // nodes that have just started are still opening their spare connections
	failures := func() (sum uint64) {
		for _, n := range s.C.Nodes {
			sum += n.Control.SealFailures()
		}
		return sum
	}
	set := func(mode probe.SealMode) {
		for _, n := range s.C.Nodes {
			n.Control.SetSeal(mode)
		}
	}
	before := failures()
	set(mode)
	return func() {
		set(probe.SealWorks)
		s.CountEffect(int(failures()-before), "calls of a seal that failed")
	}
}

// missedHeartbeats matches the messages that the Raft library logs on a leader whose heartbeats
// were late.
var missedHeartbeats = regexp.MustCompile(`failed to contact|newer term`)

// sealOutage makes all seals fail for the duration Plan.SealOutage. It checks that the leader does
// not change, and that every node keeps serving clients.
func sealOutage(ctx context.Context, s *Env, leader *testbed.Node, mode probe.SealMode) error {
	defer s.failSeals(ctx, mode)()
	end, term, logged := time.Now().Add(s.plan.SealOutage), s.term(ctx), logSince(leader)
	for i := 0; i < len(s.C.Nodes) || time.Now().Before(end); i++ {
		if err := s.checkService(ctx, s.C.Nodes[i%len(s.C.Nodes)]); err != nil {
			return err
		}
		testbed.Sleep(ctx, time.Second)
	}
	s.affect(s.C.Nodes...)
	s.checkSymptoms(ctx)
	if s.term(ctx) == term {
		return nil
	}
	// On a busy machine, late heartbeats can cause an election at any time, which is not a failure.
	// Search the leader's whole log for that cause, because a node does not log repeated messages
	// of the Raft library.
	if bytes.Contains(logged(), []byte("transferred leadership")) || !missedHeartbeats.Match(leader.LogText()) {
		return fmt.Errorf("%s gave up leadership", leader.Name)
	}
	s.CountSideEffect(1, "elections after late heartbeats")
	return nil
}

// killLeaderWithoutSeals kills the leader while all seals are failing, and checks that another node
// takes over.
func killLeaderWithoutSeals(ctx context.Context, s *Env, leader *testbed.Node) (err error) {
	repair := s.failSeals(ctx, []probe.SealMode{probe.SealHangs, probe.SealRefuses}[s.Rand.IntN(2)])
	defer func() {
		repair()
		err = errors.Join(err, leader.Start())
	}()
	if err := leader.Stop(syscall.SIGKILL); err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(s.C.Nodes), func(n *testbed.Node) bool { return n == leader })
	for _, n := range others {
		if err := s.checkService(ctx, n); err != nil {
			return err
		}
	}
	s.affect(others...)
	s.checkSymptoms(ctx)
	return nil
}
