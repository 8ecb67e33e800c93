package cluster

import (
	"testing"

	"github.com/hizo/hizo/cluster/peerpb"
)

func TestQuorumLacksSpace(t *testing.T) {
	states := map[rune]*peerpb.Report{
		'.': {}, 'L': {DiskLow: true}, 'F': {DiskLow: true, DiskFull: true}, '?': nil,
	}
	for _, tt := range []struct {
		voters    string
		low, full bool
	}{
		{"", false, false},
		{"...", false, false},
		{".??", false, false}, // the cause is the lost quorum, not the disks
		{"..F", false, false},
		{".LL", true, false},
		{".LF", true, false},
		{".FF", true, true},
		{".L?", true, false},
		{".F?", true, false},
		{"...F?", false, false},
		{"..LF?", true, false},
	} {
		var reports []*peerpb.Report
		for _, state := range tt.voters {
			reports = append(reports, states[state])
		}
		if low, full := quorumLacksSpace(reports); low != tt.low || full != tt.full {
			t.Errorf("voters %q: low %t, full %t; want %t, %t", tt.voters, low, full, tt.low, tt.full)
		}
	}
}
