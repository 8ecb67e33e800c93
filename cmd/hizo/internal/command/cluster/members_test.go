package cluster

import (
	"testing"

	"github.com/hizo/hizo/api/hizov1"
)

func TestMembersShowHowFarBehind(t *testing.T) {
	for want, m := range map[string]*hizov1.Member{
		"-":           {},
		"yes":         {AppliedIndex: 7, LagMs: 300},
		"10s behind":  {AppliedIndex: 7, LagMs: 10_000},
		"1m0s behind": {LagMs: 60_000}, // a member that is still receiving its first snapshot
		"no, for 5s":  {AppliedIndex: 7, LagMs: 10_000, UnreachableMs: 5000},
	} {
		if got := formatReachability(m); got != want {
			t.Errorf("%v: %q, want %q", m, got, want)
		}
	}
}
