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

// MinVotersAfterCleanUp is the number of voters that must remain after a clean-up.
const MinVotersAfterCleanUp = 3

// VoterChange is one change that brings Raft's configuration nearer to the members of the state.
type VoterChange struct {
	Step VoterStep
	ID   string
}

type VoterStep int

const (
	StepNone               VoterStep = iota
	StepRemoveServer                 // RemoveServer: the node is no member any more
	StepAddNonvoter                  // AddNonvoter
	StepPromote                      // AddVoter
	StepDemote                       // DemoteVoter
	StepTransferLeadership           // this leader is to lose its vote, so another node has to lead first
	StepCleanUp                      // remove a member that has been silent for too long
)

// VoterPlanner is all that a leader knows when it decides about votes: the members of the state, Raft's configuration, and which
// members answer it. It only decides, and changes nothing. Tests use it in a simulated cluster.
type VoterPlanner struct {
	Self        string
	Members     []fsm.Member
	Servers     map[string]raft.ServerSuffrage
	deal        fsm.Deal // in force; zero: none is
	Settled     bool     // no deal is under way or needed
	Settings    fsm.Membership
	defaultWait time.Duration // how long a member has to keep up before it votes, unless settings say that
	Health      *HealthTracker
	Now         time.Time
}

func (e *VoterPlanner) voters() (ids []string) {
	for id, s := range e.Servers {
		if s == raft.Voter {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// enoughReachable says whether so many of these voters answer.
func (e *VoterPlanner) enoughReachable(voters []string, needed int) bool {
	answer := 0
	for _, id := range voters {
		if id == e.Self || e.Health.Reachable(id) {
			answer++
		}
	}
	return answer >= needed
}

// NextChange is the change to make now.
func (e *VoterPlanner) NextChange() VoterChange {
	member := make(map[string]fsm.Member, len(e.Members))
	for _, m := range e.Members {
		member[m.ID] = m
	}
	voters := e.voters()
	for _, id := range sortedKeys(e.Servers) {
		if _, ok := member[id]; ok {
			continue
		}
		if id == e.Self { // only another leader can remove this node
			return VoterChange{StepTransferLeadership, id}
		}
		return VoterChange{StepRemoveServer, id}
	}
	for _, m := range e.Members {
		if _, there := e.Servers[m.ID]; !there {
			return VoterChange{StepAddNonvoter, m.ID}
		}
	}
	for _, m := range e.Members {
		if e.Servers[m.ID] != raft.Voter || !m.NonVoter {
			continue
		}
		// Deal new shares first, then take the vote. A voter without a share does no harm; shares that do not match the voters
		// may not unseal the cluster.
		if rest := replica.Without(voters, m.ID); slices.Contains(e.deal.Members, m.ID) || !e.Settled || len(rest) == 0 || !e.enoughReachable(rest, replica.Quorum(len(rest))) {
			continue
		}
		if m.ID == e.Self {
			return VoterChange{StepTransferLeadership, m.ID}
		}
		return VoterChange{StepDemote, m.ID}
	}
	for _, m := range e.Members {
		if e.Servers[m.ID] == raft.Voter || !replica.IsTrusted(m) || m.NonVoter {
			continue
		}
		if e.Health.StableFor(m.ID, e.stabilizationTime(len(voters)), e.Now) && e.enoughReachable(append(voters, m.ID), replica.Quorum(len(voters)+1)) {
			return VoterChange{StepPromote, m.ID}
		}
	}
	return e.nextCleanUp(voters)
}

// stabilizationTime is how long a member has to keep up before it gets a vote. While there are fewer than three voters the default is
// zero, because such a cluster survives no loss anyway.
func (e *VoterPlanner) stabilizationTime(voters int) time.Duration {
	switch {
	case e.Settings.Changed != 0:
		return time.Duration(e.Settings.Stabilise) * time.Millisecond
	case voters < keys.MinVoters:
		return 0
	}
	return e.defaultWait
}

// nextCleanUp finds a member that has been silent for longer than the settings allow. Removing it must leave at least three voters.
// Those that answer must be a majority of the present configuration, and must hold enough proven shares to open the root key.
func (e *VoterPlanner) nextCleanUp(voters []string) VoterChange {
	after := time.Duration(e.Settings.CleanUpAfter) * time.Millisecond
	if after <= 0 || !e.enoughReachable(e.deal.Provers, e.deal.Threshold) {
		return VoterChange{}
	}
	for _, m := range e.Members {
		if m.ID == e.Self || !m.Approved || e.Health.UnreachableFor(m.ID, e.Now) < after {
			continue
		}
		rest := replica.Without(voters, m.ID)
		if len(rest) < len(voters) && len(rest) < MinVotersAfterCleanUp || !e.enoughReachable(rest, replica.Quorum(len(voters))) {
			continue
		}
		return VoterChange{StepCleanUp, m.ID}
	}
	return VoterChange{}
}

// QuorumError refuses a change of the voters, because too few voters that answer would be left.
type QuorumError struct {
	Unreachable       []string // voters that would stay and do not answer
	Leaving           []string // voters that answer, but are about to lose their vote
	Reachable, Needed int      // voters that would stay: how many answer, and how many have to
	DemoteFirst       bool     // enough answer for a demotion, which can come before the removal
}

func (e *QuorumError) Error() string {
	switch {
	case e.Reachable+len(e.Leaving) >= e.Needed:
		return fmt.Sprintf("other voters that answer and keep their vote: %d, and it takes %d: try again once %s has lost its own, or let it have it (hizo cluster promote)",
			e.Reachable, e.Needed, strings.Join(e.Leaving, ", "))
	case e.DemoteFirst:
		return fmt.Sprintf("other voters that answer: %d, and as long as it counts deciding takes %d (silent: %s): demote it first (hizo cluster demote)",
			e.Reachable, e.Needed, strings.Join(e.Unreachable, ", "))
	case len(e.Unreachable) > 0:
		return fmt.Sprintf("other voters that answer: %d, and it takes %d (silent: %s): bring them back first, or remove those that are gone for good",
			e.Reachable, e.Needed, strings.Join(e.Unreachable, ", "))
	}
	return fmt.Sprintf("other voters: %d, and it takes %d: give another member a vote first (hizo cluster promote, hizo cluster join-token)", e.Reachable, e.Needed)
}

// CheckQuorumWithout returns a *QuorumError if the cluster would stop when a member stops voting. It asks which other voters answer. They
// must be a majority of the next voters, and enough for the deal of new shares before that. A removed member is cut off at once. So for a removal, the voters that answer must also be a majority of the present voters.
//
// Put VoteReads into the read set of the record. Otherwise two voters could be removed at the same moment, each because the
// other one still answers.
func (r *Manager) CheckQuorumWithout(ctx context.Context, id string, removed bool) error {
	// Raft's configuration takes a moment to follow earlier decisions.
	leaving := func(m fsm.Member, member bool) bool { return !member || removed && m.NonVoter && m.ID != id }
	voters := r.settledVoters(ctx, leaving)
	if !slices.Contains(voters, id) {
		return nil
	}
	rest := replica.Without(voters, id)
	asked := rest
	if slices.ContainsFunc(rest, func(other string) bool { return leaving(r.store.Member(other)) }) {
		asked = voters // only in this case it matters whether the member answers; removing a dead machine does not wait for it
	}
	e := &QuorumError{Needed: max(1, replica.Quorum(len(rest)))}
	answers := make(map[string]bool, len(asked))
	for i, answer := range replica.MapConcurrently(asked, func(voter string) bool { return voter == r.cfg.ID || r.ping(ctx, voter) }) {
		answers[asked[i]] = answer
	}
	for _, other := range rest {
		switch {
		case !answers[other]:
			e.Unreachable = append(e.Unreachable, other)
		case answers[id] && leaving(r.store.Member(other)):
			// The demotion of the other may have been decided with the present member counted among those that stay.
			e.Leaving = append(e.Leaving, other)
		default:
			e.Reachable++
		}
	}
	if removed {
		e.DemoteFirst = e.Reachable >= e.Needed
		e.Needed = max(e.Needed, replica.Quorum(len(voters)))
	} else if cl, _ := r.store.Cluster(); cl.Deal != 0 && len(rest) > 1 {
		e.Needed = max(e.Needed, keys.ProofsNeeded(len(rest), replica.Quorum(len(rest))))
	}
	if e.Reachable >= e.Needed {
		return nil
	}
	return e
}

// IsLastTrustedVoter says whether a member is the last voter that may serve clients: all others are quarantined, or not approved.
func (r *Manager) IsLastTrustedVoter(id string) bool {
	voters := r.replica.Voters()
	return !slices.ContainsFunc(r.store.Members(), func(m fsm.Member) bool {
		return m.ID != id && replica.IsTrusted(m) && !m.NonVoter && slices.Contains(voters, m.ID)
	})
}

// VoterReadSet names the objects that LoseVote and OnlyTrusted depend on.
func (r *Manager) VoterReadSet() (objects []string) {
	for _, id := range r.replica.Voters() {
		objects = append(objects, fsm.ObjMember(id))
	}
	return objects
}

// ping says whether a member answers within two seconds. A former member is cut off and does not.
func (r *Manager) ping(ctx context.Context, id string) bool {
	if _, member := r.store.Member(id); !member {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*healthTimeout)
	defer cancel()
	_, err := r.fetchApplied(ctx, id)
	return err == nil
}

// settledVoters waits up to a second until no voter is leaving, and returns the voters.
func (r *Manager) settledVoters(ctx context.Context, leaving func(m fsm.Member, member bool) bool) []string {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond) // Raft does not tell of changes of its configuration
	defer tick.Stop()
	for {
		voters := r.replica.Voters()
		if !slices.ContainsFunc(voters, func(id string) bool { return leaving(r.store.Member(id)) }) {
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

// Stabilise returns how long a member has to keep up before it becomes a voter, if the settings say nothing else.
func (r *Manager) Stabilise() time.Duration { return r.cfg.Stabilise }
