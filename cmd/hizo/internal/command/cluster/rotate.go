package cluster

import (
	"errors"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/keyshare"
)

type rotateCmd struct {
	Subject   string   `arg:"" help:"Keys to rotate: root, node-shares, key-holder-shares, certificates, vaults, or vault/NAME."`
	KeyHolder []string `placeholder:"RECIPIENT" help:"A key holder's age recipient, or @FILE (default: the current key holders). Repeat for each key holder. Applies only to key-holder-shares."`
	Threshold uint32   `placeholder:"N" help:"Number of key holders required to unseal the cluster (default: unchanged). Applies only to key-holder-shares."`
	Abort     bool     `help:"Discard new shares that are not active yet. Applies only to key-holder-shares."`
}

func (c *rotateCmd) Run(s *cli.Session, cl *client.Client) error {
	keyHolders, err := keyshare.ParseRecipients(c.KeyHolder)
	if err != nil {
		return err
	}
	if !c.Abort {
		return rotateKeys(s, cl, &hizov1.RotateRequest{
			Subject: c.Subject, KeyHolders: keyHolders, Threshold: c.Threshold,
		})
	}
	if c.Subject != "key-holder-shares" {
		return errors.New("--abort works for key-holder-shares only: other keys are rotated immediately")
	}
	r, err := cl.Keys().AbortKeyHolderShares(s.Ctx, &hizov1.AbortKeyHolderSharesRequest{})
	return s.ShowResult(r, err, cli.Pair("dropped", c.Subject))
}

// rotateKeys starts rotating the cluster's internal keys that req selects.
func rotateKeys(s *cli.Session, cl *client.Client, req *hizov1.RotateRequest) error {
	k, err := cl.Keys().Rotate(s.Ctx, req)
	if err != nil {
		return err
	}
	if req.GetSubject() == "key-holder-shares" {
		s.Note("the old shares stay in force until enough key holders have confirmed that they can read the new ones: hizo operator confirm --identity FILE")
	}
	return s.Show(k, keyTable(k))
}

// keyTable formats the rotation status of the cluster's own keys as a table.
func keyTable(list ...*hizov1.KeyRotation) cli.Table {
	t := cli.Table{Head: []string{"KEYS", "SCHEDULE", "NEXT", "IN PROGRESS SINCE", "LAST"}}
	for _, k := range list {
		t.Add(k.GetSubject(), scheduleText(k.GetSchedule()), cli.FormatTime(k.GetNextUnix()),
			cli.FormatTime(k.GetSinceUnix()), cli.FormatTime(k.GetLastUnix()))
	}
	return t
}
