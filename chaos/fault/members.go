package fault

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// memberFaults returns the faults that change the members of the cluster.
func memberFaults() []Fault {
	// `hizo status` reports either an unreachable node or a missing voter, depending on whether the
	// membership change has committed.
	changed := lists(hizov1.NodeUnreachable, hizov1.ClusterFaultTolerance, hizov1.ClusterEvenVoters,
		hizov1.ClusterNoLeader)
	return []Fault{
		{Name: "wiped-node", Symptoms: unreachable, Set: wipedNode},
		{Name: "remove-in-partition", Patient: true, Symptoms: changed, Set: removeInPartition},
		{Name: "demote-in-partition", Patient: true, Symptoms: changed, Set: demoteInPartition},
		{Name: "silent-member", Needs: Probes, Patient: true, Symptoms: changed, Set: silentMember},
		{Name: "transfer-leader", Symptoms: noSymptoms("nothing is wrong"), Set: transferLeader},
		{Name: "quarantine", Symptoms: lists(hizov1.NodeQuarantined), Set: quarantine},
	}
}

// wipedNode erases a voter's disk and restarts the node. The node has lost log entries that it
// acknowledged, so it must not rejoin by itself, even with its old join token. ReplaceDestroyed
// replaces the node later.
func wipedNode(ctx context.Context, s *Env) (Lift, error) {
	n := s.any()
	if !s.C.MarkDestroyed(n, "wiped") {
		return nil, nil
	}
	if err := n.Stop(syscall.SIGKILL); err != nil {
		return nil, err
	}
	if err := s.C.Wipe(n, s.Rand.IntN(2) == 0); err != nil {
		return nil, err
	}
	s.CountEffect(1, "disks emptied")
	n.AllowExit(true)
	logged := logSince(n)
	if err := n.Start(); err != nil {
		return nil, err
	}
	s.affect(n)
	return func(ctx context.Context) error {
		said := logged()
		if bytes.Contains(said, []byte("was a voter")) || bytes.Contains(said, []byte("token of another key")) {
			s.CountSideEffect(1, "old join token rejected")
		}
		if _, err := s.C.Member(ctx, n); err == nil && n.Running() {
			if st, err := s.C.Status(ctx, n); err == nil && st.GetLeaderId() != "" && !st.GetSealed() {
				s.reportViolation("%s lost its disk and serves again without having been let in", n.Name)
			}
		}
		return nil
	}, nil
}

// removeInPartition removes a node from the cluster during a network partition. The partition
// isolates the node being removed, the leader, or a random node. The removed node later rejoins
// with an empty disk.
func removeInPartition(ctx context.Context, s *Env) (Lift, error) {
	n := s.follower(ctx)
	if !s.C.MarkDestroyed(n, "removed") {
		return nil, nil
	}
	lift, err := s.someCut(ctx, n)
	if err != nil {
		return lift, err
	}
	n.AllowExit(true) // a node may exit when it learns that it was removed
	stop := background(ctx, func(ctx context.Context) error {
		if err := s.C.Remove(ctx, n); err == nil {
			s.CountEffect(1, "nodes removed")
		}
		return nil
	})
	return func(ctx context.Context) error {
		if err := lift(ctx); err != nil {
			return err
		}
		// the partition has healed, so give a blocked member removal time to finish
		s.awaitEffect(ctx, 6*time.Second)
		return stop(ctx)
	}, nil
}

// someCut partitions one node from the others. It chooses at random between n, the leader, and a
// random node.
func (s *Env) someCut(ctx context.Context, n *testbed.Node) (Lift, error) {
	n = []*testbed.Node{n, s.leader(ctx), s.any()}[s.Rand.IntN(3)]
	s.affect(n)
	return s.cutFor(s.isolationRules(n), s.CountSideEffect)
}

// demoteInPartition demotes a voter while some node is cut off, and promotes it again later.
func demoteInPartition(ctx context.Context, s *Env) (Lift, error) {
	n := s.any()
	if !s.C.MarkDestroyed(n, "demoted") { // the cluster loses a voter, so count the node as failed
		return nil, nil
	}
	lift, err := s.someCut(ctx, n)
	if err != nil {
		return lift, err
	}
	stop := background(ctx, func(ctx context.Context) error {
		if testbed.Await(ctx, "the demotion", func(ctx context.Context) error { // most attempts fail in a partition
			_, err := s.C.Admin.Cluster().Demote(ctx, &hizov1.DemoteRequest{Node: n.Name})
			return err
		}) == nil {
			s.CountEffect(1, "nodes demoted")
		}
		return nil
	})
	return func(ctx context.Context) error {
		if err := lift(ctx); err != nil {
			return err
		}
		s.awaitEffect(ctx, 6*time.Second)
		testbed.Sleep(ctx, s.between(0, time.Second))
		if err := stop(ctx); err != nil {
			return err
		}
		if err := s.C.Promote(ctx, n); err != nil {
			s.Log("%v", err) // the node stays marked as destroyed, so ReplaceDestroyed will replace it
			return nil
		}
		s.C.UnmarkDestroyed(n)
		return nil
	}, nil
}

// silentMember kills a node and enables the automatic removal of unreachable members. With five
// voters, the cluster removes the killed node, and possibly nodes that another fault has isolated.
// With three voters, it must not remove any node. Removed nodes rejoin later.
func silentMember(ctx context.Context, s *Env) (Lift, error) {
	n := s.follower(ctx)
	if !s.C.MarkDestroyed(n, "silent") {
		return nil, nil
	}
	for _, o := range s.C.Nodes {
		o.AllowExit(true) // a node may exit when it learns that it was removed
	}
	if err := n.Stop(syscall.SIGKILL); err != nil {
		return nil, err
	}
	s.affect(n)
	const after = 1500 * time.Millisecond
	stop := background(ctx, func(ctx context.Context) error {
		if s.C.SetMemberCleanup(ctx, after) != nil {
			return nil
		}
		for end := time.Now().Add(2 * after); testbed.Sleep(ctx, 50*time.Millisecond); {
			m, err := s.C.Member(ctx, n)
			switch {
			case err != nil:
			case m == nil && len(s.C.Nodes) == 3:
				s.reportViolation("%s was silent and has been removed, and two voters are left", n.Name)
				return nil
			case m == nil:
				s.CountEffect(1, "silent members removed")
				return nil
			case len(s.C.Nodes) == 3 && time.Now().After(end):
				s.CountEffect(1, "silent voters of three kept")
				return nil
			}
		}
		return nil
	})
	return func(ctx context.Context) error {
		s.awaitEffect(ctx, 8*time.Second)
		err := errors.Join(stop(ctx), s.C.SetMemberCleanup(ctx, 0), s.C.MarkNonMembers(ctx))
		for _, o := range s.C.Nodes {
			// Treat node exits as errors again. Destroyed nodes are exempt, because they may exit
			// until they are replaced.
			if !slices.Contains(s.C.Destroyed(), o) {
				o.AllowExit(false)
			}
		}
		return err
	}, nil
}

// transferLeader transfers leadership several times, with or without naming a target node.
func transferLeader(ctx context.Context, s *Env) (Lift, error) {
	return background(ctx, func(ctx context.Context) error {
		for {
			to := ""
			if s.Rand.IntN(2) == 0 {
				to = s.any().Name
			}
			call, cancel := context.WithTimeout(ctx, 3*time.Second)
			_, err := s.C.Admin.Cluster().TransferLeader(call, &hizov1.TransferLeaderRequest{Node: to})
			cancel()
			if err == nil {
				s.CountEffect(1, "leaderships transferred")
			}
			if !testbed.Sleep(ctx, s.between(100*time.Millisecond, time.Second)) {
				return nil
			}
		}
	}), nil
}

// quarantine quarantines a node and restarts it. The other nodes must not send it their key shares,
// so it must stay sealed until the quarantine is lifted.
func quarantine(ctx context.Context, s *Env) (Lift, error) {
	n := s.follower(ctx)
	if !s.C.MarkDestroyed(n, "quarantined") {
		return nil, nil
	}
	s.affect(n)
	var logged func() []byte // the node's log since its restart
	stop := background(ctx, func(ctx context.Context) error {
		if testbed.Await(ctx, "the quarantine", func(ctx context.Context) error {
			_, err := s.C.Admin.Cluster().Quarantine(ctx, &hizov1.QuarantineRequest{Node: n.Name})
			return err
		}) != nil {
			return nil
		}
		s.CountEffect(1, "nodes quarantined")
		if err := n.Stop(syscall.SIGKILL); err != nil {
			return err
		}
		logged = logSince(n)
		return n.Start()
	})
	return func(ctx context.Context) error {
		if err := stop(ctx); err != nil {
			return err
		}
		if logged != nil {
			testbed.Sleep(ctx, 2*time.Second) // wait long enough to catch a node that wrongly unseals itself
			if bytes.Contains(logged(), []byte("msg=unsealed")) {
				s.reportViolation("%s is quarantined, was started and has its keys", n.Name)
			} else if n.Running() {
				s.CountEffect(1, "nodes that stayed sealed")
			}
		}
		if err := s.C.LiftQuarantine(ctx, n); err != nil {
			s.Log("%v", err)
			return nil
		}
		s.C.UnmarkDestroyed(n)
		return nil
	}, nil
}
