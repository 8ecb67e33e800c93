package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

const (
	stabilise     = 5 * time.Second // default: several times what an election takes
	fewestCleanUp = 3               // voters that a clean-up leaves at least
)

// voterChange is one change that brings Raft's configuration nearer to the members of the state.
type voterChange struct {
	do voterStep
	id string
}

type voterStep int

const (
	voterNothing voterStep = iota
	voterForget            // RemoveServer: the node is no member any more
	voterAdd               // AddNonvoter
	voterPromote           // AddVoter
	voterDemote            // DemoteVoter
	voterYield             // this leader is to lose its vote, so another node has to lead first
	voterCleanUp           // remove a member that has been silent for too long
)

// electorate is all that a leader knows when it decides about votes: the members of the state, Raft's configuration, and which
// members answer it. It only decides, and changes nothing. Tests use it in a simulated cluster.
type electorate struct {
	self     string
	members  []fsm.Member
	servers  map[string]raft.ServerSuffrage
	deal     fsm.Deal // in force; zero: none is
	settled  bool     // no deal is under way or needed
	settings fsm.Membership
	wait     time.Duration // how long a member has to keep up before it votes, unless settings say that
	census   *census
	now      time.Time
}

func quorum(voters int) int { return voters/2 + 1 }

func (e *electorate) voters() (ids []string) {
	for id, s := range e.servers {
		if s == raft.Voter {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// enough says whether so many of these voters answer.
func (e *electorate) enough(voters []string, needed int) bool {
	answer := 0
	for _, id := range voters {
		if id == e.self || e.census.answers(id) {
			answer++
		}
	}
	return answer >= needed
}

func without(ids []string, id string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(o string) bool { return o == id })
}

// next is the change to make now.
func (e *electorate) next() voterChange {
	member := make(map[string]fsm.Member, len(e.members))
	for _, m := range e.members {
		member[m.ID] = m
	}
	voters := e.voters()
	for _, id := range sortedKeys(e.servers) {
		if _, ok := member[id]; ok {
			continue
		}
		if id == e.self { // only another leader can remove this node
			return voterChange{voterYield, id}
		}
		return voterChange{voterForget, id}
	}
	for _, m := range e.members {
		if _, there := e.servers[m.ID]; !there {
			return voterChange{voterAdd, m.ID}
		}
	}
	for _, m := range e.members {
		if e.servers[m.ID] != raft.Voter || !m.NonVoter {
			continue
		}
		// Deal new shares first, then take the vote. A voter without a share does no harm; shares that do not match the voters
		// may not unseal the cluster.
		if rest := without(voters, m.ID); slices.Contains(e.deal.Members, m.ID) || !e.settled || len(rest) == 0 || !e.enough(rest, quorum(len(rest))) {
			continue
		}
		if m.ID == e.self {
			return voterChange{voterYield, m.ID}
		}
		return voterChange{voterDemote, m.ID}
	}
	for _, m := range e.members {
		if e.servers[m.ID] == raft.Voter || !trusted(m) || m.NonVoter {
			continue
		}
		if e.census.steadyFor(m.ID, e.stabilise(len(voters)), e.now) && e.enough(append(voters, m.ID), quorum(len(voters)+1)) {
			return voterChange{voterPromote, m.ID}
		}
	}
	return e.cleanUp(voters)
}

// stabilise is how long a member has to keep up before it gets a vote. While there are fewer than three voters the default is
// zero, because such a cluster survives no loss anyway.
func (e *electorate) stabilise(voters int) time.Duration {
	switch {
	case e.settings.Changed != 0:
		return time.Duration(e.settings.Stabilise) * time.Millisecond
	case voters < minNodes:
		return 0
	}
	return e.wait
}

// cleanUp finds a member that has been silent for longer than the settings allow. Removing it must leave at least three voters.
// Those that answer must be a majority of the present configuration, and must hold enough proven shares to open the root key.
func (e *electorate) cleanUp(voters []string) voterChange {
	after := time.Duration(e.settings.CleanUpAfter) * time.Millisecond
	if after <= 0 || !e.enough(e.deal.Provers, e.deal.Threshold) {
		return voterChange{}
	}
	for _, m := range e.members {
		if m.ID == e.self || !m.Approved || e.census.silentFor(m.ID, e.now) < after {
			continue
		}
		rest := without(voters, m.ID)
		if len(rest) < len(voters) && len(rest) < fewestCleanUp || !e.enough(rest, quorum(len(voters))) {
			continue
		}
		return voterChange{voterCleanUp, m.ID}
	}
	return voterChange{}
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
func (r *MembershipManager) CheckQuorumWithout(ctx context.Context, id string, removed bool) error {
	// Raft's configuration takes a moment to follow earlier decisions.
	leaving := func(m fsm.Member, member bool) bool { return !member || removed && m.NonVoter && m.ID != id }
	voters := r.settledVoters(ctx, leaving)
	if !slices.Contains(voters, id) {
		return nil
	}
	rest := without(voters, id)
	asked := rest
	if slices.ContainsFunc(rest, func(other string) bool { return leaving(r.store.Member(other)) }) {
		asked = voters // only in this case it matters whether the member answers; removing a dead machine does not wait for it
	}
	e := &QuorumError{Needed: max(1, quorum(len(rest)))}
	answers := make(map[string]bool, len(asked))
	for i, answer := range askAll(asked, func(voter string) bool { return voter == r.cfg.ID || r.answers(ctx, voter) }) {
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
		e.Needed = max(e.Needed, quorum(len(voters)))
	} else if cl, _ := r.store.Cluster(); cl.Deal != 0 && len(rest) > 1 {
		e.Needed = max(e.Needed, provesNeeded(len(rest), quorum(len(rest))))
	}
	if e.Reachable >= e.Needed {
		return nil
	}
	return e
}

// IsLastTrustedVoter says whether a member is the last voter that may serve clients: all others are quarantined, or not approved.
func (r *MembershipManager) IsLastTrustedVoter(id string) bool {
	voters := r.voters()
	return !slices.ContainsFunc(r.store.Members(), func(m fsm.Member) bool {
		return m.ID != id && trusted(m) && !m.NonVoter && slices.Contains(voters, m.ID)
	})
}

// VoterReadSet names the objects that LoseVote and OnlyTrusted depend on.
func (r *MembershipManager) VoterReadSet() (objects []string) {
	for _, id := range r.voters() {
		objects = append(objects, fsm.ObjMember(id))
	}
	return objects
}

// answers says whether a member answers within two seconds. A former member is cut off and does not.
func (r *MembershipManager) answers(ctx context.Context, id string) bool {
	if _, member := r.store.Member(id); !member {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*censusCall)
	defer cancel()
	_, err := r.askApplied(ctx, id)
	return err == nil
}

// settledVoters waits up to a second until no voter is leaving, and returns the voters.
func (r *MembershipManager) settledVoters(ctx context.Context, leaving func(m fsm.Member, member bool) bool) []string {
	ctx, cancel := context.WithTimeout(ctx, censusCall)
	defer cancel()
	tick := time.NewTicker(10 * time.Millisecond) // Raft does not tell of changes of its configuration
	defer tick.Stop()
	for {
		voters := r.voters()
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
func (r *MembershipManager) Stabilise() time.Duration { return r.cfg.Stabilise }
