package fsm_test

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/fsm/fsmtest"
)

// clockFixture returns a cluster with the voters n1, n2 and n3, and the approved non-voter n4.
func clockFixture(t *testing.T) *fixture {
	t.Helper()
	w := emptyFixture(t)
	w.ok(w.Genesis(), w.Enroll("alice", "t"))
	var c raft.Configuration
	for _, id := range []string{"n2", "n3", "n4"} {
		w.ok(w.joinToken(id), w.join(id, nil), w.approve(id))
	}
	for _, id := range []string{"n1", "n2", "n3", "n4"} {
		suffrage := raft.Voter
		if id == "n4" {
			suffrage = raft.Nonvoter
		}
		c.Servers = append(c.Servers, raft.Server{
			ID: raft.ServerID(id), Address: raft.ServerAddress(id), Suffrage: suffrage,
		})
	}
	w.Index++
	w.s.StoreConfiguration(w.Index, c)
	return w
}

func (w *fixture) clock(body fsm.Body) fsm.Command {
	return w.Command("node/n1", "clock", "cluster", body)
}

// Cluster time jumps only to a time that the signed clocks of a majority of the voters have
// reached.
func TestJumpNeedsAMajorityOfVoters(t *testing.T) {
	w := clockFixture(t)
	start := w.s.Time()
	to := start + 2*hour
	at := func(ms int64, nodes ...string) (list []fsm.ClockReading) {
		for _, n := range nodes {
			list = append(list, fsmtest.Reading(w.s, n, ms))
		}
		return list
	}
	forged := at(to, "n1", "n2")
	forged[1].Signature = forged[0].Signature
	for name, readings := range map[string][]fsm.ClockReading{
		"nobody":                     nil,
		"one of three voters":        at(to, "n1"),
		"one voter twice":            at(to, "n1", "n1"),
		"a member without a vote":    at(to, "n1", "n4"),
		"a non-member":               at(to, "n1", "n9"),
		"a majority that is not yet": append(at(to, "n1"), at(start, "n2", "n3")...),
		"another's signature":        forged,
	} {
		if w.want(fsm.CodeInvalid, w.clock(&fsm.ClockJump{To: to, Readings: readings})); w.s.Time() != start {
			t.Fatalf("%s moved cluster time", name)
		}
	}
	w.want(fsm.CodeOK, w.clock(&fsm.ClockJump{To: to, Readings: append(at(to, "n1", "n2"), at(start, "n3")...)}))
	if w.s.Time() != to {
		t.Errorf("cluster time is %d", w.s.Time())
	}
}

// Wrong node clocks have moved cluster time ahead, and operators set it back. Everything that
// expired under the wrong time must stay expired. A retried request must not run again, even though
// its stored result was deleted.
func TestCorrectedTime(t *testing.T) {
	w := clockFixture(t)
	start := w.s.Time()
	majority := func(ms int64) []fsm.ClockReading {
		return []fsm.ClockReading{fsmtest.Reading(w.s, "n1", ms), fsmtest.Reading(w.s, "n3", ms)}
	}
	early := w.user("early")
	w.ok(early)
	w.want(fsm.CodeOK, w.clock(&fsm.ClockJump{To: start + 30*hour, Readings: majority(start + 30*hour)}))
	w.want(fsm.CodeConflict, w.clock(&fsm.ClockCorrect{Readings: majority(start + 31*hour)}))
	w.want(fsm.CodeInvalid, w.clock(&fsm.ClockCorrect{Readings: majority(start)[:1]}))

	w.want(fsm.CodeOK, w.clock(&fsm.ClockCorrect{Readings: majority(start + 1000)}))
	if w.s.Time() != start+1000 {
		t.Errorf("cluster time is %d after its start", w.s.Time()-start)
	}
	if _, ok := w.s.Token(fsmtest.HashOf("t")); ok {
		t.Error("a token that had expired is there again")
	}
	w.Time = start + 2000
	w.want(fsm.CodeRequestExpired, early)
	w.want(fsm.CodeOK, w.user("late")) // a new request is not mistaken for an expired one
	if r := w.want(fsm.CodeOK, w.tick()); r.Time != start+2000 {
		t.Errorf("cluster time stands at %d", r.Time-start)
	}
}

// After a restart, Raft replays old configurations. They must not overwrite the newer list of
// voters.
func TestVotersDoNotGoBack(t *testing.T) {
	w := clockFixture(t)
	w.s.StoreConfiguration(1, raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}})
	to := w.s.Time() + hour
	w.want(fsm.CodeInvalid, w.clock(&fsm.ClockJump{
		To: to, Readings: []fsm.ClockReading{fsmtest.Reading(w.s, "n1", to)},
	}))
}

// A recently expired token is still stored, so that it can be reported as expired. A clock
// correction must not make it valid again.
func TestCorrectionRevivesNoToken(t *testing.T) {
	w := clockFixture(t)
	to := w.s.Time() + hour + 1000
	majority := func(ms int64) []fsm.ClockReading {
		return []fsm.ClockReading{fsmtest.Reading(w.s, "n1", ms), fsmtest.Reading(w.s, "n2", ms)}
	}
	w.want(fsm.CodeOK, w.clock(&fsm.ClockJump{To: to, Readings: majority(to)}))
	w.want(fsm.CodeOK, w.clock(&fsm.ClockCorrect{Readings: majority(to - hour)}))
	if _, ok := w.s.Token(fsmtest.HashOf("t")); ok {
		t.Error("a token that had ended is good again")
	}
}
