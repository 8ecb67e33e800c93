package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
)

// Status is what this node knows about itself and the cluster.
type Status struct {
	ID          string
	ClusterID   [16]byte
	ClusterName string
	Initialized bool
	Sealed      bool // whether this node is sealed (holds no keys)
	SealedFlag  bool // whether an operator has sealed the cluster (hizo cluster seal)
	Development bool
	SealKind    seal.Kind
	SealHealth  SealHealth

	Leader    LeaderInfo
	IsLeader  bool
	Term      uint64
	LastIndex uint64
	Applied   uint64
	Deal      uint64 // identifies the current set of Shamir shares for auto-unseal; 0 if there is none
	Threshold int    // number of nodes whose Shamir shares are needed to auto-unseal
	ClockSkew time.Duration
	Disk      DiskStatus
	Members   []MemberStatus

	Report    *Report // this node's own health
	Accepting bool    // whether this node leads and accepts records; see Node.Leading
	DiskFull  bool    // see Node.DiskFull
}

// MemberStatus is a member in the replicated state, and what this node knows about it.
type MemberStatus struct {
	fsm.Member
	Voter             bool
	HasShare          bool // whether the member has proven that it holds a current share of the root key
	MissingFromGossip bool // this node runs the gossip protocol, and it does not show the member as alive
	Missing           bool // this node knows no leader, and its last call to this voter failed

	// The following fields are set only on the leader.
	UnreachableFor time.Duration // 0 if the member is reachable or has not been polled yet
	AppliedIndex   uint64        // Raft index that the member had applied when the leader last polled it
	Behind         time.Duration // replication lag (see Lag); 0 if the member is caught up
	Observation
}

// Status returns what this node knows. It calls neither other nodes nor the seal device.
func (n *Node) Status() Status {
	s := Status{
		ID: n.cfg.ID, Sealed: n.keys.Sealed(), SealKind: n.cfg.Seal.Kind(), SealHealth: *n.sealHealth.Load(),
		Leader: n.replica.Leader(), IsLeader: n.IsLeader(), Term: n.replica.Raft.CurrentTerm(),
		LastIndex: n.replica.Raft.LastIndex(),
		Disk:      n.replica.Disk.Status(), Applied: n.store.Position().Index, ClockSkew: n.clock.Offset(),
	}
	s.Report, s.Accepting, s.DiskFull = n.report(), n.Leading(), n.DiskFull()
	cl, ok := n.store.Cluster()
	if !ok {
		return s
	}
	s.Initialized, s.ClusterID, s.ClusterName = true, cl.ID, cl.Name
	s.SealedFlag, s.Development, s.Deal = cl.Sealed, cl.Development, cl.Deal
	provers := make(map[string]bool)
	if deal, ok := n.store.Deal(cl.Deal); ok && cl.Deal != 0 {
		s.Threshold = deal.Threshold
		for _, id := range deal.Provers {
			provers[id] = true
		}
	}
	voters := make(map[string]bool)
	for _, server := range n.replica.Raft.GetConfiguration().Configuration().Servers {
		voters[string(server.ID)] = server.Suffrage == raft.Voter
	}
	for _, m := range n.store.Members() {
		one := MemberStatus{Member: m, Voter: voters[m.ID], HasShare: provers[m.ID]}
		one.MissingFromGossip = m.ID != n.cfg.ID && n.membership.Gossip.IsMissing(m.ID)
		one.Missing = s.Leader.ID == "" && n.self.isMissing(m.ID)
		if m.ID == n.cfg.ID {
			one.AppliedIndex, one.Report = s.Applied, s.Report
		} else if seen, ok := n.membership.Health.Get(m.ID); ok && s.IsLeader {
			now := time.Now()
			one.Observation = n.membership.Observed(m.ID)
			one.AppliedIndex, one.UnreachableFor, one.Behind = seen.Applied, n.membership.Health.UnreachableFor(m.ID,
				now), n.membership.Health.LagOf(m.ID, now)
		}
		s.Members = append(s.Members, one)
	}
	return s
}
