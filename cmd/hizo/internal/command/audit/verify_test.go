package audit

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/audit"
)

// Verification must reject unsigned records, because anyone who holds the export could have forged
// them.
func TestVerifyDemandsSignatures(t *testing.T) {
	signers := audit.Signers{"n1": nil, "n2": nil, "n3": nil}
	for _, tt := range []struct {
		name   string
		cmd    verifyCmd
		report audit.Report
		want   string
	}{
		{"signed to the end", verifyCmd{MinSigners: 3}, audit.Report{
			State: audit.State{Size: 9, Signers: signers}, Checkpoints: 1,
		}, ""},
		{"nothing new behind a known state", verifyCmd{}, audit.Report{
			State: audit.State{Size: 9, Signers: signers},
		}, ""},
		{"no checkpoint", verifyCmd{AllowUnsigned: true}, audit.Report{Records: 9, Unsigned: 9}, "no checkpoint"},
		{"records behind it", verifyCmd{}, audit.Report{
			State: audit.State{Size: 9, Signers: signers}, Checkpoints: 1, Unsigned: 3,
		}, "records 9 to 11"},
		{"records behind it, accepted", verifyCmd{AllowUnsigned: true}, audit.Report{
			State: audit.State{Size: 9, Signers: signers}, Checkpoints: 1, Unsigned: 3,
		}, ""},
		{"too few signers", verifyCmd{MinSigners: 4}, audit.Report{
			State: audit.State{Size: 9, Signers: signers}, Checkpoints: 1,
		}, "--min-signers 4"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.cmd.checkSignatures(tt.report)
			if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("got %v, want %q", err, tt.want)
			}
		})
	}
}
