package main

import (
	"fmt"
	"maps"
	"slices"

	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

type passkeyCmd struct {
	List   passkeyListCmd   `cmd:"" help:"List passkeys. A link of \"hizo user link\" adds one."`
	Revoke passkeyRevokeCmd `cmd:"" help:"Revoke a passkey immediately."`
	Verify passkeyVerifyCmd `cmd:"" help:"Verify the signature in an audit record on this machine, and show what the person signed."`
}

func (s *session) showPasskeys(l *hizov1.Passkeys, err error) error {
	t := table{head: []string{"ID", "NAME", "SITE", "ADDED", "LINK BY"}}
	for _, k := range l.GetPasskeys() {
		t.add(k.GetId(), orDash(k.GetLabel()), k.GetSite(), clock(k.GetCreatedUnix()), k.GetLinkBy())
	}
	return s.showResult(l, err, t)
}

type passkeyListCmd struct {
	User string `placeholder:"NAME" help:"Whose passkeys; without it, yours."`
}

func (c *passkeyListCmd) Run(s *session, cl *client.Client) error {
	return s.showPasskeys(cl.Passkeys().ShowPasskeys(s.ctx, &hizov1.ShowPasskeysRequest{User: c.User}))
}

type passkeyRevokeCmd struct {
	ID   string `arg:"" help:"The id that \"hizo passkey list\" shows."`
	User string `placeholder:"NAME" help:"Whose passkey; without it, yours."`
}

func (c *passkeyRevokeCmd) Run(s *session, cl *client.Client) error {
	return s.showPasskeys(cl.Passkeys().RevokePasskey(s.ctx, &hizov1.RevokePasskeyRequest{User: c.User, Id: c.ID}))
}

type passkeyVerifyCmd struct {
	Sequence uint64 `arg:"" help:"Sequence number of the record."`
}

func (c *passkeyVerifyCmd) Run(s *session, cl *client.Client) error {
	found, err := cl.Audit().Search(s.ctx, &hizov1.SearchRequest{Before: c.Sequence + 1, Limit: 1})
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
	t := table{rows: [][]string{
		{"signature", "verified"}, {"passkey", id}, {"signed by", signed.Principal}, {"time", clockMilli(signed.Time)},
		{"page", signed.Origin}, {"cluster", signed.Cluster}, {"call", signed.Method}, {"reason", signed.Reason},
	}}
	for _, name := range slices.Sorted(maps.Keys(signed.Names)) {
		t.add(name, signed.Names[name])
	}
	s.note("the record that gave %s this passkey: hizo audit search --action passkey.enrol --principal %[1]s", signed.Principal)
	return s.showValue(struct {
		Passkey string `json:"passkey"`
		passkey.Statement
	}{id, signed}, t)
}
