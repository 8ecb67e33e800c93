package fault

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/chaos/testbed"
)

// networkFaults returns the faults that affect the network between nodes.
func networkFaults() []Fault {
	return []Fault{
		{Name: "isolate-leader", Symptoms: unreachable, Set: isolateLeader},
		{Name: "isolate-minority", Symptoms: unreachable, Set: isolateMinority},
		{Name: "halves", Symptoms: unreachable, Set: halves},
		{Name: "one-direction", Symptoms: unreachable, Set: oneDirection},
		{Name: "one-pair", Symptoms: noSymptoms("only the leader's links are checked, and it may be neither node"), Set: onePair},
		{Name: "gossip-only", Symptoms: noSymptoms("the leader polls the members without gossip"), Set: gossipOnly},
		{Name: "loss", Symptoms: noSymptoms("most polls succeed"), Set: loss},
		{Name: "flapping", Symptoms: noSymptoms("the node is back within a second"), Set: flapping},
		{Name: "delay", Symptoms: noSymptoms("the delay is below all thresholds"), Set: delayed},
	}
}

// cut drops the packets that match the rules until the fault is removed. The fault is considered
// effective if at least one packet was dropped.
func (s *Env) cut(rules []testbed.Rule) (Lift, error) { return s.cutFor(rules, s.CountEffect) }

func (s *Env) cutFor(rules []testbed.Rule, note func(n int, what string)) (Lift, error) {
	before := s.C.Net.Dropped(s.name)
	return func(context.Context) error {
		err := s.C.Net.Set(s.name)
		note(s.C.Net.Dropped(s.name)-before, "packets dropped")
		return err
	}, s.C.Net.Set(s.name, rules...)
}

// isolationRules returns the packet-dropping rules that partition n from all other nodes.
func (s *Env) isolationRules(n *testbed.Node) []testbed.Rule {
	var others []int
	for _, o := range s.C.Nodes {
		if o != n {
			others = append(others, o.Number)
		}
	}
	return testbed.Between([]int{n.Number}, others)
}

func isolateLeader(ctx context.Context, s *Env) (Lift, error) {
	n := s.leader(ctx)
	s.affect(n)
	return s.cut(s.isolationRules(n))
}

func isolateMinority(_ context.Context, s *Env) (Lift, error) {
	list := s.shuffled()
	few := 1 + s.Rand.IntN((len(list)-1)/2)
	s.affectNumbers(list[:few])
	return s.cut(testbed.Between(list[:few], list[few:]))
}

func halves(_ context.Context, s *Env) (Lift, error) {
	list := s.shuffled()
	s.affectNumbers(list[:len(list)/2])
	return s.cut(testbed.Between(list[:len(list)/2], list[len(list)/2:]))
}

func oneDirection(_ context.Context, s *Env) (Lift, error) {
	list := s.shuffled()
	s.affectNumbers(list[:1])
	var rules []testbed.Rule
	for _, to := range list[1:] {
		rules = append(rules, testbed.Rule{From: list[0], To: to})
	}
	return s.cut(rules)
}

func onePair(_ context.Context, s *Env) (Lift, error) {
	list := s.shuffled()
	return s.cut(testbed.Between(list[:1], list[1:2]))
}

func gossipOnly(_ context.Context, s *Env) (Lift, error) {
	var rules []testbed.Rule
	for _, n := range s.C.Nodes {
		rules = append(rules, testbed.Rule{To: n.Number, Port: testbed.GossipPort, UDP: true})
	}
	return s.cut(rules)
}

func loss(_ context.Context, s *Env) (Lift, error) {
	var rules []testbed.Rule
	percent := 5 + s.Rand.IntN(25)
	for _, n := range s.C.Nodes {
		rules = append(rules, testbed.Rule{To: n.Number, Percent: percent})
	}
	return s.cut(rules)
}

// flapping cuts one node off and connects it again, several times.
func flapping(ctx context.Context, s *Env) (Lift, error) {
	list := s.shuffled()
	rules := testbed.Between(list[:1], list[1:])
	before := s.C.Net.Dropped(s.name)
	stop := background(ctx, func(ctx context.Context) error {
		for on := true; ; on = !on {
			now := rules
			if !on {
				now = nil
			}
			if err := s.C.Net.Set(s.name, now...); err != nil {
				return err
			}
			if !testbed.Sleep(ctx, s.between(100*time.Millisecond, 600*time.Millisecond)) {
				return nil
			}
		}
	})
	return func(ctx context.Context) error {
		err := errors.Join(stop(ctx), s.C.Net.Set(s.name))
		s.CountEffect(s.C.Net.Dropped(s.name)-before, "packets dropped")
		return err
	}, nil
}

// delayed adds network latency to one node or to all nodes.
func delayed(_ context.Context, s *Env) (Lift, error) {
	nodes := s.C.Nodes
	if s.Rand.IntN(2) == 0 {
		nodes = []*testbed.Node{s.any()}
	}
	least := s.between(time.Millisecond, 60*time.Millisecond)
	most := least + s.between(time.Millisecond, 90*time.Millisecond)
	s.Log("%d wires, %v to %v each way", len(nodes), least, most)
	var wires []*testbed.Delay
	lift := func(context.Context) error {
		var errs []error
		for _, w := range wires {
			s.CountEffect(w.Frames(), "frames delayed")
			errs = append(errs, w.Close())
		}
		return errors.Join(errs...)
	}
	for _, n := range nodes {
		w, err := testbed.NewDelay(n.Number, least, most)
		if err != nil {
			return lift, err
		}
		wires = append(wires, w)
	}
	return lift, nil
}
