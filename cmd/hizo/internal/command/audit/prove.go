package audit

import (
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type proveCmd struct {
	Sequence uint64 `arg:"" help:"Sequence number of the record."`
	State    string `type:"path" placeholder:"FILE" help:"State file from \"hizo audit verify --state\". The checkpoint's signatures are verified against the members that it lists."`
}

func (c *proveCmd) Run(s *cli.Session, cl *client.Client) error {
	p, err := cl.Audit().Prove(s.Ctx, &hizov1.ProveRequest{Sequence: c.Sequence})
	if err != nil {
		return err
	}
	note, err := checkProof(c.Sequence, p)
	if err != nil {
		return err
	}
	signed := fmt.Sprintf("%d signatures, not checked (--state FILE checks them)", len(note.Signatures))
	if c.State != "" {
		state, err := readState(c.State)
		if err != nil {
			return err
		}
		if err := state.CheckCheckpoint(note); err != nil {
			return fmt.Errorf("the checkpoint does not match the members in %s: %w; if members have changed since, run `hizo audit verify --state %s` first", c.State, err, c.State)
		}
		signed = fmt.Sprintf("%d signatures, a majority of the members verified", len(note.Signatures))
	}
	leaf := audit.LeafHash(p.GetLeaf())
	t := cli.Table{Rows: [][]string{
		{"record", fmt.Sprint(c.Sequence)},
		{"leaf hash", hex.EncodeToString(leaf[:])},
		{"proof", fmt.Sprintf("%d hashes, verified against a tree of %d records", len(p.GetPath()), note.Size)},
		{"checkpoint", audit.TimeText(note.Time) + ", " + signed},
	}}
	record, _ := audit.ParseLeaf(p.GetLeaf()) // checkProof has parsed it
	for i, part := range record.Parts {
		t.Add(fmt.Sprint("part ", i+1), part.Action+" "+cli.WithVersion(part.Resource, part.Version))
	}
	return s.Show(p, t)
}

// checkProof verifies that p is an inclusion proof for the record with the given sequence number,
// and returns the proof's checkpoint.
func checkProof(sequence uint64, p *hizov1.ProveResponse) (audit.Note, error) {
	record, note, err := audit.CheckProof(p.GetLeaf(), p.GetPath(), p.GetCheckpoint())
	if err == nil && record.Seq != sequence {
		err = fmt.Errorf("it is about record %d", record.Seq)
	}
	if err != nil {
		return note, fmt.Errorf("the proof is invalid: %w", err)
	}
	return note, nil
}
