package overview

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// health is the state of the cluster in one line.
type health struct {
	Tone, Icon, Title, Text string
	Members                 []*hizov1.Member
	Working                 int
	Keys                    string // what protects the nodes' keys
	Backup                  int64  // time of the newest verified backup, in Unix seconds
}

var sealNames = map[string]string{
	"pkcs11": "HSM", "tpm": "TPM", "aws-kms": "AWS KMS", "gcp-kms": "Google Cloud KMS", "software": "files",
}

func loadHealth(r *frame.Request) (*health, error) {
	got, err := hizov1.NewClusterServiceClient(r.Conn).Members(r.Ctx, &hizov1.MembersRequest{})
	if err != nil {
		return nil, err
	}
	h := &health{Members: got.Members, Backup: got.GetVerifiedBackupUnix()}
	var seals []string
	voters, failed := 0, 0
	for _, m := range got.Members {
		if m.Working {
			h.Working++
		}
		if m.Voter {
			if voters++; !m.Working {
				failed++
			}
		}
		if name := sealNames[m.SealKind]; name != "" && !slices.Contains(seals, name) {
			seals = append(seals, name)
		}
	}
	h.Keys = strings.Join(seals, " and ")
	spare := voters - failed - (voters/2 + 1)
	if h.Text = "The next node failure will lose quorum."; spare > 0 {
		h.Text = "Can tolerate " + display.Plural(spare, "node failure") + "."
	}
	switch {
	case spare <= 0 && failed > 0:
		h.Tone, h.Icon, h.Title = "bad", "fail", "Cluster degraded."
	case h.Working < len(h.Members):
		h.Tone, h.Icon, h.Title = "warn", "warn", "Cluster degraded."
	case spare <= 0:
		h.Tone, h.Icon, h.Title = "warn", "warn", "No fault tolerance."
	default:
		h.Tone, h.Icon, h.Title = "good", "ok", "Cluster healthy."
	}
	return h, nil
}
