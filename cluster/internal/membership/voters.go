package membership

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// MinVotersAfterCleanUp is the number of voters that must remain after a clean-up (the automatic
// removal of a dead member).
const MinVotersAfterCleanUp = 3

// VoterChange is one step in reconciling Raft's configuration with the members in the state.
type VoterChange struct {
	Step VoterStep
	ID   string
}

type VoterStep int

const (
	StepNone               VoterStep = iota
	StepRemoveServer                 // call raft.RemoveServer, because the node is no longer a member
	StepAddNonvoter                  // call raft.AddNonvoter
	StepPromote                      // call raft.AddVoter
	StepDemote                       // call raft.DemoteVoter
	StepTransferLeadership           // transfer leadership, because this leader is being demoted or removed
	StepCleanUp                      // remove a member that has been unreachable for too long
)

// VoterPlanner decides the next change of Raft's configuration. Its inputs are the members in the
// replicated state, the current configuration and the members' health. It has no side effects, so
// the simulation tests can use it too.
type VoterPlanner struct {
	Self     string
	Members  []fsm.Member
	Servers  map[string]raft.ServerSuffrage
	deal     fsm.Deal // current set of Shamir shares; zero if there is none
	Settled  bool     // true if the Shamir shares match the current voters and are not being replaced
	Settings fsm.Membership
	// defaultWait is how long a member must stay caught up before it is promoted. Settings can
	// override it.
	defaultWait time.Duration
	Health      *HealthTracker
	Now         time.Time
}

func (p *VoterPlanner) voters() (ids []string) {
	for id, s := range p.Servers {
		if s == raft.Voter {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// enoughReachable reports whether at least the needed number of voters is reachable.
func (p *VoterPlanner) enoughReachable(voters []string, needed int) bool {
	count := 0
	for _, id := range voters {
		if id == p.Self || p.Health.Reachable(id) {
			count++
		}
	}
	return count >= needed
}

// NextChange returns the next change to make. Its Step is StepNone if there is none.
func (p *VoterPlanner) NextChange() VoterChange {
	member := make(map[string]fsm.Member, len(p.Members))
	for _, m := range p.Members {
		member[m.ID] = m
	}
	voters := p.voters()
	for _, id := range sortedKeys(p.Servers) {
		if _, ok := member[id]; ok {
			continue
		}
		// a leader does not remove itself; it transfers leadership, and the next leader removes it
		if id == p.Self {
			return VoterChange{StepTransferLeadership, id}
		}
		return VoterChange{StepRemoveServer, id}
	}
	for _, m := range p.Members {
		if _, there := p.Servers[m.ID]; !there {
			return VoterChange{StepAddNonvoter, m.ID}
		}
	}
	for _, m := range p.Members {
		if p.Servers[m.ID] != raft.Voter || !m.NonVoter {
			continue
		}
		// Demote a voter only after a reshare has removed it from the holders of the root key's
		// Shamir shares. If non-voters held shares, a quorum of voters might not have enough shares
		// to unseal the cluster.
		if rest := replica.Without(voters, m.ID); slices.Contains(p.deal.Members, m.ID) || !p.Settled ||
			len(rest) == 0 || !p.enoughReachable(rest, replica.Quorum(len(rest))) {
			continue
		}
		if m.ID == p.Self {
			return VoterChange{StepTransferLeadership, m.ID}
		}
		return VoterChange{StepDemote, m.ID}
	}
	for _, m := range p.Members {
		if p.Servers[m.ID] == raft.Voter || !replica.IsTrusted(m) || m.NonVoter {
			continue
		}
		if p.Health.StableFor(m.ID, p.stabilizationTime(len(voters)), p.Now) &&
			p.enoughReachable(append(voters, m.ID), replica.Quorum(len(voters)+1)) {
			return VoterChange{StepPromote, m.ID}
		}
	}
	return p.nextCleanUp(voters)
}

// stabilizationTime returns how long a member must stay caught up before it is promoted. With fewer
// than three voters the default is zero, because such a cluster tolerates no failure anyway.
func (p *VoterPlanner) stabilizationTime(voters int) time.Duration {
	switch {
	case p.Settings.Changed != 0:
		return time.Duration(p.Settings.Stabilize) * time.Millisecond
	case voters < keys.MinVoters:
		return 0
	}
	return p.defaultWait
}

// nextCleanUp finds a member to remove because it has been unreachable for longer than
// Settings.CleanUpAfter. It proposes a removal only if:
//   - at least three voters would remain;
//   - the reachable voters form a quorum of the current configuration;
//   - the reachable voters hold enough Shamir shares to recover the root key.
func (p *VoterPlanner) nextCleanUp(voters []string) VoterChange {
	after := time.Duration(p.Settings.CleanUpAfter) * time.Millisecond
	if after <= 0 || !p.enoughReachable(p.deal.Provers, p.deal.Threshold) {
		return VoterChange{}
	}
	for _, m := range p.Members {
		if m.ID == p.Self || !m.Approved || p.Health.UnreachableFor(m.ID, p.Now) < after {
			continue
		}
		rest := replica.Without(voters, m.ID)
		if len(rest) < len(voters) && len(rest) < MinVotersAfterCleanUp ||
			!p.enoughReachable(rest, replica.Quorum(len(voters))) {
			continue
		}
		return VoterChange{StepCleanUp, m.ID}
	}
	return VoterChange{}
}

// QuorumError means that a demotion or removal was rejected because too few reachable voters would
// remain.
type QuorumError struct {
	Unreachable       []string // remaining voters that are unreachable
	Leaving           []string // reachable voters that are about to be demoted or removed
	Reachable, Needed int      // remaining voters that are reachable, and the number required
	DemoteFirst       bool     // true if the member can be removed after it has been demoted to non-voter
}

func (e *QuorumError) Error() string {
	switch {
	case e.Reachable+len(e.Leaving) >= e.Needed:
		return fmt.Sprintf("remaining reachable voters: %d, needed: %d: try again once %s has been demoted, or promote it again (hizo cluster promote)",
			e.Reachable, e.Needed, strings.Join(e.Leaving, ", "))
	case e.DemoteFirst:
		return fmt.Sprintf("other reachable voters: %d, needed while it is a voter: %d (unreachable: %s): demote it first (hizo cluster demote)",
			e.Reachable, e.Needed, strings.Join(e.Unreachable, ", "))
	case len(e.Unreachable) > 0:
		return fmt.Sprintf("other reachable voters: %d, needed: %d (unreachable: %s): bring them back first, or remove those that are permanently lost",
			e.Reachable, e.Needed, strings.Join(e.Unreachable, ", "))
	}
	return fmt.Sprintf("other voters: %d, needed: %d: add another voter first (hizo cluster promote, hizo cluster join-token)", e.Reachable, e.Needed)
}

// CheckQuorumWithout returns *QuorumError if demoting or removing a member would lose quorum. It
// probes the other voters, and requires the reachable ones to be:
//   - a majority of the remaining voters;
//   - for a demotion, enough to complete the reshare that comes first;
//   - for a removal, also a majority of the current voters, because a removed member is
//     disconnected immediately.
//
// The caller must add the objects from VoterReadSet to its command's Reads, so that the command is
// rejected if a voter changes meanwhile. Otherwise two voters could be removed concurrently,
// because each check would count the other voter as reachable.
func (mm *Manager) CheckQuorumWithout(ctx context.Context, id string, removed bool) error {
	// Raft's configuration may not reflect recent demotions and removals yet.
	leaving := func(m fsm.Member, member bool) bool { return !member || removed && m.NonVoter && m.ID != id }
	voters := mm.settledVoters(ctx, leaving)
	if !slices.Contains(voters, id) {
		return nil
	}
	rest := replica.Without(voters, id)
	asked := rest
	if slices.ContainsFunc(rest, func(other string) bool { return leaving(mm.store.Member(other)) }) {
		// Another voter is being demoted or removed too, so probe all voters, including member id.
		// That member is normally not probed, because probing a dead member is slow.
		asked = voters
	}
	e := &QuorumError{Needed: max(1, replica.Quorum(len(rest)))}
	reachable := make(map[string]bool, len(asked))
	for i, ok := range replica.MapConcurrently(asked, func(voter string) bool {
		return voter == mm.cfg.ID || mm.ping(ctx, voter)
	}) {
		reachable[asked[i]] = ok
	}
	for _, other := range rest {
		switch {
		case !reachable[other]:
			e.Unreachable = append(e.Unreachable, other)
		case reachable[id] && leaving(mm.store.Member(other)):
			// Do not count a voter that is also being demoted or removed.
			e.Leaving = append(e.Leaving, other)
		default:
			e.Reachable++
		}
	}
	if removed {
		e.DemoteFirst = e.Reachable >= e.Needed
		e.Needed = max(e.Needed, replica.Quorum(len(voters)))
	} else if cl, _ := mm.store.Cluster(); cl.Deal != 0 && len(rest) > 1 {
		e.Needed = max(e.Needed, keys.ProofsNeeded(len(rest), replica.Quorum(len(rest))))
	}
	if e.Reachable >= e.Needed {
		return nil
	}
	return e
}

// IsLastTrustedVoter reports whether the given member is the only voter that can serve clients,
// because all others are quarantined or unapproved.
func (mm *Manager) IsLastTrustedVoter(id string) bool {
	voters := mm.replica.Voters()
	return !slices.ContainsFunc(mm.store.Members(), func(m fsm.Member) bool {
		return m.ID != id && replica.IsTrusted(m) && !m.NonVoter && slices.Contains(voters, m.ID)
	})
}

// VoterReadSet returns the names of the state objects that CheckQuorumWithout and
// IsLastTrustedVoter read. A command that relies on those checks lists these objects in its Reads.
func (mm *Manager) VoterReadSet() (objects []string) {
	for _, id := range mm.replica.Voters() {
		objects = append(objects, fsm.ObjMember(id))
	}
	return objects
}

// ping reports whether a member responds within two seconds. It returns false for a removed member.
func (mm *Manager) ping(ctx context.Context, id string) bool {
	if _, member := mm.store.Member(id); !member {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*healthTimeout)
	defer cancel()
	_, err := mm.fetchApplied(ctx, id)
	return err == nil
}

// settledVoters returns Raft's voters. It first waits up to a second for Raft to drop the voters
// that match the `leaving` predicate.
func (mm *Manager) settledVoters(ctx context.Context, leaving func(m fsm.Member, member bool) bool) []string {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond) // poll, because Raft does not signal configuration changes
	defer tick.Stop()
	for {
		voters := mm.replica.Voters()
		if !slices.ContainsFunc(voters, func(id string) bool { return leaving(mm.store.Member(id)) }) {
			return voters
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return voters
		}
	}
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// Stabilize returns how long a member must stay caught up before it is promoted, unless the
// membership settings override it.
func (mm *Manager) Stabilize() time.Duration { return mm.cfg.Stabilize }
