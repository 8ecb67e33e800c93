package fault

import (
	"context"

	"github.com/hizo/hizo/chaos/crowd"
	"github.com/hizo/hizo/chaos/lab"
)

// crowds returns the faults in which strangers attack all nodes.
func crowds() []Fault {
	all := crowd.Attacks()
	faults := []Fault{crowdAt("crowd-at-peers", lab.PeerPort, all...)}
	for _, a := range all {
		faults = append(faults, crowdAt("crowd-"+a.Name, lab.ClientPort, a))
	}
	return faults
}

func crowdAt(name string, port int, attacks ...crowd.Attack) Fault {
	return Fault{Name: name, Set: func(ctx context.Context, s *Scene) (Lift, error) {
		c := &crowd.Crowd{Origin: crowd.FourAddresses, Number: byte(s.Rand.IntN(200)), Attacks: attacks, Nodes: s.shuffled(), Port: port}
		if s.Rand.IntN(2) == 0 {
			c.Origin = crowd.OneNetwork
		}
		s.Log("from %s", c.Origin)
		return background(ctx, func(ctx context.Context) error {
			c.Run(ctx)
			s.Took(int(c.Answered.Load()), "connections of strangers that a node answered")
			s.Also(int(c.Connected.Load()-c.Answered.Load()), "connections of strangers without an answer")
			return nil
		}), nil
	}}
}
