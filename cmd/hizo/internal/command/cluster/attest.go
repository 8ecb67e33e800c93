package cluster

import (
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type attestCmd struct {
	Node  string `arg:"" help:"Name of the node."`
	Roots string `required:"" type:"path" placeholder:"FILE" help:"Certificates of the TPM vendors that you trust, with their intermediate certificates (PEM, at most 1000 KiB)."`
}

func (c *attestCmd) Run(s *cli.Session, cl *client.Client) error {
	roots, err := cli.ReadFile(c.Roots, 1000<<10)
	if err != nil {
		return fmt.Errorf("--roots: %w", err)
	}
	r, err := cl.Cluster().Attest(s.Ctx, &hizov1.AttestRequest{Node: c.Node, RootsPem: roots})
	if r.GetVerifier() == c.Node && err == nil {
		s.Note("%s is the leader, so it has checked its own proof: to have another node check it, run `hizo cluster transfer-leader` and try again", c.Node)
	}
	return s.ShowResult(r, err, cli.Table{Rows: [][]string{
		{"proven", "the keys of " + c.Node + " were generated in this TPM and cannot leave it"},
		{"key", r.GetKeyFingerprint()},
		{"tpm", fmt.Sprintf("%s, vendor %s, version %s", r.GetModel(), r.GetManufacturer(), r.GetVersion())},
		{"endorsement key", r.GetEndorsementKey()},
		{"issuer", r.GetIssuer()},
		{"checked by", r.GetVerifier()},
	}})
}
