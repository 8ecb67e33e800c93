package membership

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
)

// plannerFixture describes a VoterPlanner. Each string is a set of members, with one letter per
// member.
type plannerFixture struct {
	voters, followers string // voters and non-voters in Raft's configuration
	unreachable       string // members that have been unreachable for an hour
	unstable          string // members that have only just caught up
	nonVoter          string // members marked as non-voters
	waiting           string // members that are not approved
	quarantined       string
	gone              string // servers in Raft's configuration that are no longer members
	joined            string // members that are not in Raft's configuration yet
	holders           string // members that hold shares; "" for none
	unsettled         bool
	cleanUp           bool
	self              string // the leader's own ID; default "a"
	stabilize         int64  // stabilization time in the settings, in milliseconds; -1 if unset
}

func (w plannerFixture) planner(now time.Time) *VoterPlanner {
	e := &VoterPlanner{
		Self: "a", Servers: map[string]raft.ServerSuffrage{}, defaultWait: replica.DefaultStabilize, Now: now,
		Settled: !w.unsettled,
	}
	if w.self != "" {
		e.Self = w.self
	}
	has := func(set string, r rune) bool { return slices.Contains([]rune(set), r) }
	e.Health = &HealthTracker{members: map[string]MemberHealth{}}
	for _, r := range w.voters + w.followers + w.joined {
		id := string(r)
		e.Members = append(e.Members, fsm.Member{
			ID: id, Approved: !has(w.waiting, r), Quarantined: has(w.quarantined, r), NonVoter: has(w.nonVoter, r),
		})
		s := MemberHealth{Applied: 9, stableSince: now.Add(-time.Hour), rounds: 99}
		switch {
		case has(w.unreachable, r):
			s = MemberHealth{unreachableSince: now.Add(-time.Hour)}
		case has(w.unstable, r):
			s = MemberHealth{Applied: 9, stableSince: now.Add(-time.Second), rounds: 4}
		}
		e.Health.members[id] = s
	}
	for _, r := range w.voters {
		e.Servers[string(r)] = raft.Voter
	}
	for _, r := range w.followers {
		e.Servers[string(r)] = raft.Nonvoter
	}
	for _, r := range w.gone {
		e.Servers[string(r)] = raft.Voter
	}
	for _, r := range w.holders {
		e.deal.Members = append(e.deal.Members, string(r))
	}
	e.deal.Provers, e.deal.Threshold = e.deal.Members, len(w.holders)/2+1
	if w.holders == "" {
		e.deal = fsm.Deal{}
	}
	if w.cleanUp {
		e.Settings = fsm.Membership{CleanUpAfter: time.Minute.Milliseconds(), Changed: 1}
	}
	if w.stabilize > 0 {
		e.Settings = fsm.Membership{Stabilize: w.stabilize, Changed: 1}
	}
	return e
}

func TestNextVoterChange(t *testing.T) {
	for name, tc := range map[string]struct {
		town plannerFixture
		want VoterChange
	}{
		"nothing to do":           {plannerFixture{voters: "abc", holders: "abc"}, VoterChange{}},
		"a removed server leaves": {plannerFixture{voters: "abc", gone: "d"}, VoterChange{StepRemoveServer, "d"}},
		"before anything else": {
			plannerFixture{voters: "abc", gone: "d", joined: "e"}, VoterChange{StepRemoveServer, "d"},
		},
		"not by itself": {plannerFixture{voters: "bc", gone: "a"}, VoterChange{StepTransferLeadership, "a"}},
		"a joined node follows": {
			plannerFixture{voters: "abc", joined: "d", waiting: "d"}, VoterChange{StepAddNonvoter, "d"},
		},

		"a steady node votes": {
			plannerFixture{voters: "abc", followers: "d"}, VoterChange{StepPromote, "d"},
		},
		"not before its approval": {plannerFixture{voters: "abc", followers: "d", waiting: "d"}, VoterChange{}},
		"not in quarantine": {
			plannerFixture{voters: "abc", followers: "d", quarantined: "d"}, VoterChange{},
		},
		"not one that is not to": {
			plannerFixture{voters: "abc", followers: "d", nonVoter: "d"}, VoterChange{},
		},
		"not at once": {
			plannerFixture{voters: "abc", followers: "d", unstable: "d"}, VoterChange{},
		},
		"the first three do not wait": {
			plannerFixture{voters: "ab", followers: "d", unstable: "d"}, VoterChange{StepPromote, "d"},
		},
		"unless people say so": {
			plannerFixture{voters: "ab", followers: "d", unstable: "d", stabilize: 60_000}, VoterChange{},
		},
		"as long as people say": {
			plannerFixture{voters: "abc", followers: "d", unstable: "d", stabilize: 500}, VoterChange{StepPromote, "d"},
		},
		"not a silent one": {
			plannerFixture{voters: "abc", followers: "d", unreachable: "d"}, VoterChange{},
		},
		"four of which three answer": {
			plannerFixture{voters: "abc", followers: "d", unreachable: "b"}, VoterChange{StepPromote, "d"},
		},
		"not where too few others answer": {
			plannerFixture{voters: "abc", followers: "d", unreachable: "bc"}, VoterChange{},
		},

		"demoted once the shares are the others'": {
			plannerFixture{voters: "abcd", nonVoter: "d", holders: "abc"}, VoterChange{StepDemote, "d"},
		},
		"not while it holds one": {
			plannerFixture{voters: "abcd", nonVoter: "d", holders: "abcd"}, VoterChange{},
		},
		"not while shares are dealt": {
			plannerFixture{voters: "abcd", nonVoter: "d", holders: "abc", unsettled: true}, VoterChange{},
		},
		"not where too few are left": {
			plannerFixture{voters: "abcd", nonVoter: "d", holders: "abc", unreachable: "bc"}, VoterChange{},
		},
		"a silent one as well": {plannerFixture{
			voters: "abcd", nonVoter: "d", holders: "abc", unreachable: "d",
		}, VoterChange{StepDemote, "d"}},
		"the leader not by itself": {
			plannerFixture{voters: "abcd", nonVoter: "a", holders: "bcd"}, VoterChange{StepTransferLeadership, "a"},
		},
		"never the last one": {plannerFixture{voters: "a", nonVoter: "a"}, VoterChange{}},

		"clean-up is off": {plannerFixture{voters: "abcd", unreachable: "d"}, VoterChange{}},
		"clean-up leaves three": {plannerFixture{
			voters: "abcd", unreachable: "d", holders: "abcd", cleanUp: true,
		}, VoterChange{StepCleanUp, "d"}},
		"not two": {
			plannerFixture{voters: "abc", unreachable: "c", holders: "abc", cleanUp: true}, VoterChange{},
		},
		"two of five, one after the other": {plannerFixture{
			voters: "abcde", unreachable: "de", holders: "abcde", cleanUp: true,
		}, VoterChange{StepCleanUp, "d"}},
		"and then the other": {plannerFixture{
			voters: "abce", unreachable: "e", holders: "abcde", cleanUp: true,
		}, VoterChange{StepCleanUp, "e"}},
		"not three of five": {
			plannerFixture{voters: "abcde", unreachable: "cde", cleanUp: true}, VoterChange{},
		},
		"not half": {
			plannerFixture{voters: "abcd", unreachable: "cd", cleanUp: true}, VoterChange{},
		},
		"not where shares would be missing": {
			plannerFixture{voters: "abcd", unreachable: "d", holders: "dxy", cleanUp: true}, VoterChange{},
		},
		"a follower too": {plannerFixture{
			voters: "abc", followers: "d", nonVoter: "d", unreachable: "d", holders: "abc", cleanUp: true,
		}, VoterChange{StepCleanUp, "d"}},
		"not one that waits for its approval": {plannerFixture{
			voters: "abc", followers: "d", waiting: "d", unreachable: "d", holders: "abc", cleanUp: true,
		}, VoterChange{}},
		"not oneself": {
			plannerFixture{voters: "abcd", unreachable: "a", holders: "abcd", cleanUp: true}, VoterChange{},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := tc.town.planner(time.Now()).NextChange(); got != tc.want {
				t.Errorf("%+v, want %+v", got, tc.want)
			}
		})
	}
}

// However many members are unreachable, clean-up removes a member only under two conditions: a
// majority of the current voters is reachable, and at least three voters remain afterward.
func TestCleanUpKeepsAQuorum(t *testing.T) {
	for size := 1; size <= 7; size++ {
		for dead := range size {
			w := plannerFixture{voters: "abcdefg"[:size], unreachable: "abcdefg"[size-dead : size], cleanUp: true}
			e := w.planner(time.Now())
			for {
				c := e.NextChange()
				if c.Step == StepNone {
					break
				}
				if c.Step != StepCleanUp {
					t.Fatalf("%d voters, %d silent: %+v", size, dead, c)
				}
				if size-dead < replica.Quorum(len(e.Servers)) {
					t.Errorf("%d voters, %d silent: removes %s without a quorum", size, dead, c.ID)
				}
				delete(e.Servers, c.ID)
				e.Members = slices.DeleteFunc(e.Members, func(m fsm.Member) bool { return m.ID == c.ID })
			}
			want := size
			if size-dead >= replica.Quorum(size) {
				want = max(size-dead, min(size, 3))
			}
			if len(e.Servers) != want {
				t.Errorf("%d voters, %d silent: %d are left (%v), want %d", size, dead, len(e.Servers),
					slices.Sorted(maps.Keys(e.Servers)), want)
			}
		}
	}
}

// The automatic removal of dead members treats a member as unreachable only for the time during
// which the leader polled it and got no response.
func TestHealthTracker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down, stall := false, time.Duration(0)
		applied := uint64(100)
		c := &HealthTracker{Probe: func(ctx context.Context, _ string) (uint64, error) {
			time.Sleep(stall)
			if ctx.Err() != nil {
				return 0, ctx.Err()
			}
			if down {
				return 0, errors.New("down")
			}
			return applied, nil
		}}
		c.Reset()
		rounds := func(n int) {
			for range n {
				c.Poll(t.Context(), []string{"n2"}, 100)
				time.Sleep(time.Second)
			}
		}
		steady := func(d time.Duration) bool { return c.StableFor("n2", d, time.Now()) }
		rounds(1)
		if steady(0) {
			t.Error("steady after one answer")
		}
		rounds(10)
		if !steady(10*time.Second) || steady(12*time.Second) {
			t.Error("steady for eleven seconds")
		}
		applied = 100 - catchUpSlack - 1
		rounds(1)
		if steady(0) || !c.Reachable("n2") {
			t.Error("one that lags is steady, or silent")
		}
		applied, down = 100, true
		rounds(20)
		if d := c.UnreachableFor("n2", time.Now()); d != 20*time.Second || c.Reachable("n2") || steady(0) {
			t.Errorf("silent for %v, want 20s", d)
		}
		time.Sleep(24 * time.Hour) // the leader's process is suspended between two polls
		rounds(2)
		if d := c.UnreachableFor("n2", time.Now()); d > 3*time.Second {
			t.Errorf("the leader's own absence counts as silence: %v", d)
		}
		down, stall = false, 24*time.Hour // the leader's process is suspended during a poll
		rounds(1)
		stall = 0
		if d := c.UnreachableFor("n2", time.Now()); d > 3*time.Second {
			t.Errorf("the leader's own absence counts as silence: %v", d)
		}
		down = true
		rounds(3)
		down = false
		rounds(1)
		if c.UnreachableFor("n2", time.Now()) != 0 || steady(0) {
			t.Error("one that is back is silent, or steady at once")
		}
	})
}
