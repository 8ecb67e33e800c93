package user

import (
	"fmt"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type passkeyCmd struct {
	List   passkeyListCmd   `cmd:"" help:"List passkeys. To add one, use \"hizo user link\"."`
	Revoke passkeyRevokeCmd `cmd:"" help:"Revoke a passkey immediately."`
	Verify passkeyVerifyCmd `cmd:"" help:"Verify the signature in an audit record on this machine, and show what the user signed."`
}

func showPasskeys(s *cli.Session, l *hizov1.Passkeys, err error) error {
	t := cli.Table{Head: []string{"ID", "NAME", "SITE", "ADDED", "LINK BY"}}
	for _, k := range l.GetPasskeys() {
		t.Add(k.GetId(), cli.OrDash(k.GetLabel()), k.GetRpId(), cli.FormatTime(k.GetCreatedUnix()), k.GetLinkBy())
	}
	return s.ShowResult(l, err, t)
}

type passkeyListCmd struct {
	User string `placeholder:"NAME" help:"Owner of the passkeys (default: you)."`
}

func (c *passkeyListCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Passkeys().GetPasskeys(s.Ctx, &hizov1.GetPasskeysRequest{User: c.User})
	return showPasskeys(s, resp, err)
}

type passkeyRevokeCmd struct {
	ID   string `arg:"" help:"The ID that \"hizo user passkey list\" shows."`
	User string `placeholder:"NAME" help:"Owner of the passkey (default: you)."`
}

func (c *passkeyRevokeCmd) Run(s *cli.Session, cl *client.Client) error {
	resp, err := cl.Passkeys().RevokePasskey(s.Ctx, &hizov1.RevokePasskeyRequest{User: c.User, Id: c.ID})
	return showPasskeys(s, resp, err)
}

type passkeyVerifyCmd struct {
	Sequence uint64 `arg:"" help:"Sequence number of the record."`
}

func (c *passkeyVerifyCmd) Run(s *cli.Session, cl *client.Client) error {
	found, err := cl.Audit().Search(s.Ctx, &hizov1.SearchRequest{Before: c.Sequence + 1, Limit: 1})
	if err != nil {
		return err
	}
	if len(found.GetRecords()) == 0 || found.GetRecords()[0].GetSequence() != c.Sequence {
		return fmt.Errorf("the nodes have no record %d: `hizo audit search` shows the numbers", c.Sequence)
	}
	signed, id, err := passkey.VerifyRecord(found.GetRecords()[0])
	if err != nil {
		return fmt.Errorf("record %d: %w", c.Sequence, err)
	}
	t := cli.Table{Rows: [][]string{
		{"signature", "verified"}, {"passkey", id}, {"signed by", signed.Principal},
		{"time", cli.FormatTimeMilli(signed.Time)},
		{"page", signed.Origin}, {"cluster", signed.Cluster}, {"call", signed.Method}, {"reason", signed.Reason},
	}}
	for _, name := range slices.Sorted(maps.Keys(signed.Names)) {
		t.Add(name, signed.Names[name])
	}
	s.Note("the record that gave %s this passkey: hizo audit search --action passkey.enroll --principal %[1]s",
		signed.Principal)
	return s.ShowValue(struct {
		Passkey string `json:"passkey"`
		passkey.Statement
	}{id, signed}, t)
}
