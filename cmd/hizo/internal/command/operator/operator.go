// Package operator implements `hizo operator`, which manages the keys and shares of key holders.
package operator

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"filippo.io/age"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/keyshare"
	"github.com/hizo/hizo/crypto/shares/sharetext"
)

// Cmd is `hizo operator`.
type Cmd struct {
	Keygen  keygenCmd        `cmd:"" help:"Generate a key holder's key pair (a hybrid post-quantum age identity) and print the public key."`
	Shares  sharesCmd        `cmd:"" help:"Show the state of the key holders' shares, and write them into files."`
	Approve approveAccessCmd `cmd:"" name:"approve-access" help:"Use your share to approve a new SecurityEngineer."`
	Confirm confirmCmd       `cmd:"" help:"Confirm that you can read your new share. The new shares become active when enough key holders have done so."`
}

type keygenCmd struct {
	Output string `short:"o" type:"path" placeholder:"FILE" help:"Write the identity into this new file (mode 0600). Without it, the identity (the private key) is printed on standard output and the recipient (the public key) on standard error."`
}

// Run generates an age identity. It writes the same format as age-keygen, so that the age tools can
// read the file.
func (c *keygenCmd) Run(s *cli.Session) error {
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		return fmt.Errorf("generate an age identity: %w", err)
	}
	recipient := identity.Recipient().String()
	text := fmt.Sprintf("# created: %s\n# public key: %s\n%s\n", time.Now().UTC().Format(time.RFC3339),
		recipient, identity)
	if c.Output == "" {
		s.Note("Public key: %s", recipient)
		return s.ShowDocument("identity", text)
	}
	if err := cli.WriteNew(c.Output, []byte(text), 0o600); err != nil {
		return fmt.Errorf("write the identity: %w", err)
	}
	s.Note("the identity is in %s: keep it offline; anyone who has it can decrypt your share", c.Output)
	if s.Flags.Format == "table" {
		_, err = fmt.Fprintln(s.Stdout, recipient)
		return err
	}
	return s.ShowValue(struct {
		Recipient string `json:"recipient"`
		Identity  string `json:"identity_file"`
	}{recipient, c.Output}, cli.Table{})
}

type sharesCmd struct {
	Out string `type:"path" placeholder:"DIR" help:"Write each key holder's encrypted share into DIR as key-holder-N.age."`
}

func (c *sharesCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Keys().KeyHolderShares(s.Ctx, &hizov1.KeyHolderSharesRequest{})
	if err != nil {
		return err
	}
	if c.Out != "" {
		if err := os.MkdirAll(c.Out, 0o700); err != nil {
			return fmt.Errorf("--out: %w", err)
		}
		for _, share := range l.GetShares() {
			path := filepath.Join(c.Out, fmt.Sprintf("key-holder-%d.age", share.GetKeyHolder()))
			if err := cli.WriteNew(path, share.GetFile(), 0o600); err != nil {
				return fmt.Errorf("write the share of key holder %d: %w", share.GetKeyHolder(), err)
			}
		}
	}
	return s.Show(l, sharesTable(s, l))
}

func sharesTable(s *cli.Session, l *hizov1.KeyHolderSharesResponse) cli.Table {
	if l.GetInForce() {
		s.Note("these shares are in force: any %d of %d unseal the cluster", l.GetThreshold(), len(l.GetShares()))
	} else {
		s.Note("these shares are new: %d of %d confirmations have come; until then the old shares are in force (hizo operator confirm)", l.GetConfirmed(), l.GetNeeded())
	}
	t := cli.Table{Head: []string{"KEY HOLDER", "CONFIRMED", "RECIPIENT"}}
	for _, share := range l.GetShares() {
		recipient := share.GetRecipient()
		if len(recipient) > 24 {
			recipient = recipient[:24] + "…"
		}
		t.Add(fmt.Sprint(share.GetKeyHolder()), cli.FormatTime(share.GetConfirmedUnix()), recipient)
	}
	return t
}

type confirmCmd struct {
	Identity string `required:"" type:"path" placeholder:"FILE" help:"The key holder's age identity."`
	Out      string `type:"path" placeholder:"FILE" help:"Write the encrypted share into this new file. The same identity decrypts it."`
}

// Run proves to the cluster that a key holder can decrypt their new unseal share. It tries the
// holder's private key (an age identity) on each share, and sends a confirmation code derived from
// the share that decrypts. The share itself is not sent.
func (c *confirmCmd) Run(s *cli.Session, cl *client.Client) error {
	l, err := cl.Keys().KeyHolderShares(s.Ctx, &hizov1.KeyHolderSharesRequest{})
	if err != nil {
		return err
	}
	var last error
	for _, one := range l.GetShares() {
		plain, err := keyshare.OpenAge(one.GetFile(), c.Identity)
		if err != nil {
			last = err
			continue
		}
		share, err := sharetext.Decode(string(plain))
		clear(plain)
		if err != nil {
			return fmt.Errorf("the new share of key holder %d: %w", one.GetKeyHolder(), err)
		}
		code := sharetext.Confirmation(share)
		clear(share)
		if c.Out != "" {
			if err := cli.WriteNew(c.Out, one.GetFile(), 0o600); err != nil {
				return fmt.Errorf("save the new share: %w", err)
			}
		}
		r, err := cl.Keys().ConfirmKeyHolderShare(s.Ctx,
			&hizov1.ConfirmKeyHolderShareRequest{KeyHolder: one.GetKeyHolder(), Code: code})
		if err != nil {
			return err
		}
		return s.Show(r, sharesTable(s, r))
	}
	return fmt.Errorf("none of the %d new shares is for this identity: %w", len(l.GetShares()), last)
}
