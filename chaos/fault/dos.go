package fault

import (
	"context"

	"github.com/hizo/hizo/chaos/flood"
	"github.com/hizo/hizo/chaos/testbed"
)

// dosFaults returns the faults in which unauthenticated clients attack all nodes.
func dosFaults() []Fault {
	all := flood.Attacks()
	faults := []Fault{dosFault("dos-at-peers", testbed.PeerPort, all...)}
	for _, a := range all {
		faults = append(faults, dosFault("dos-"+a.Name, testbed.ClientPort, a))
	}
	return faults
}

var underAttack = noSymptoms("the nodes keep working, and status shows no rates")

func dosFault(name string, port int, attacks ...flood.Attack) Fault {
	return Fault{Name: name, Symptoms: underAttack, Set: func(ctx context.Context, s *Env) (Lift, error) {
		c := &flood.Attacker{
			Origin: flood.FourAddresses, Number: byte(s.Rand.IntN(200)), Attacks: attacks, Nodes: s.shuffled(),
			Port: port,
		}
		if s.Rand.IntN(2) == 0 {
			c.Origin = flood.OneNetwork
		}
		s.Log("from %s", c.Origin)
		return background(ctx, func(ctx context.Context) error {
			c.Run(ctx)
			s.CountEffect(int(c.Responded.Load()), "attack connections that got a response")
			s.CountSideEffect(int(c.Connected.Load()-c.Responded.Load()), "attack connections without a response")
			return nil
		}), nil
	}}
}
