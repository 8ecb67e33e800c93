package cluster

import (
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

func TestFaultTolerance(t *testing.T) {
	// Each letter is a node: v is a voter, s an unreachable voter, q a quarantined voter, f a voter
	// with a full disk, n a non-voter.
	for nodes, spare := range map[string]int{
		"v": 0, "vv": 0, "vvn": 0, "vvv": 1, "vvs": 0, "vvq": 0, "vss": -1, "vvvv": 1, "vvvvv": 2, "vvvvs": 1,
		"vvf": 0, "vsf": -1,
	} {
		var members []*hizov1.Member
		for _, kind := range nodes {
			m := &hizov1.Member{Voter: kind != 'n', Quarantined: kind == 'q', Working: kind == 'v' || kind == 'n'}
			if kind == 's' {
				m.UnreachableMs = 1
			}
			members = append(members, m)
		}
		if got := faultToleranceOf(members).Spare; got != spare {
			t.Errorf("%s: %d may fail, want %d", nodes, got, spare)
		}
	}
}
