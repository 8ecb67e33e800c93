package secret

import (
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type getCmd struct {
	Secret  cli.SecretName `arg:"" name:"vault/path" help:"The secret to reveal."`
	Field   string         `placeholder:"FIELD" help:"Print only the value of this field."`
	Out     string         `type:"path" placeholder:"FILE" help:"Write the value of --field, byte for byte, into a new file that only you can read."`
	Version uint32         `placeholder:"N" help:"Reveal this version instead of the current one."`
	Reason  string         `placeholder:"TEXT" help:"Reason to record in the audit log."`
}

func (c *getCmd) Run(s *cli.Session, cl *client.Client) error {
	if c.Out != "" && c.Field == "" {
		return errors.New("--out writes one value: name it with --field")
	}
	if err := cli.CheckNew(c.Out); err != nil {
		return err
	}
	got, err := cl.Secrets().Reveal(s.Ctx, &hizov1.RevealRequest{
		Vault: c.Secret.Vault, Path: c.Secret.Path, Version: c.Version, Field: c.Field, Reason: c.Reason,
	})
	if err != nil {
		return err
	}
	defer wipeFields(got.GetFields())
	if c.Out != "" || c.Field != "" && s.Flags.Format == "table" {
		value, ok := got.GetFields()[c.Field]
		if !ok {
			return fmt.Errorf("the server's response lacks the field %s: check that the server has the same version as this program", c.Field)
		}
		if c.Out != "" {
			return s.ShowFile(c.Out, cli.WriteNew(c.Out, value, 0o600))
		}
		if _, err := s.Stdout.Write(value); err != nil {
			return err
		}
		if s.ToTerminal() {
			_, err = fmt.Fprintln(s.Stdout)
		}
		return err
	}
	return showRevealed(s, c.Secret, got)
}

// revealed is the JSON output for a revealed secret version. Values that are not UTF-8 are
// base64-encoded, in a separate field.
type revealed struct {
	Vault         string            `json:"vault"`
	Path          string            `json:"path"`
	Version       uint32            `json:"version"`
	CreatedUnix   int64             `json:"created_unix,string"`
	AuditSequence uint64            `json:"audit_sequence,string"`
	Fields        map[string]string `json:"fields"`
	Binary        map[string]string `json:"fields_base64,omitempty"`
}

func showRevealed(s *cli.Session, secret cli.SecretName, got *hizov1.RevealResponse) error {
	r := revealed{
		Vault: secret.Vault, Path: secret.Path, Version: got.GetVersion(), CreatedUnix: got.GetCreatedUnix(),
		AuditSequence: got.GetAuditSequence(), Fields: map[string]string{}, Binary: map[string]string{},
	}
	t := cli.Table{Head: []string{"FIELD", "VALUE"}}
	for _, field := range slices.Sorted(maps.Keys(got.GetFields())) {
		value := got.GetFields()[field]
		if utf8.Valid(value) {
			r.Fields[field] = string(value)
		} else {
			r.Binary[field] = base64.StdEncoding.EncodeToString(value)
		}
		t.Add(field, string(value))
	}
	if s.Flags.Format == "table" {
		s.Note("%s, version %d of %s, audit record %d", secret, r.Version, cli.FormatTime(r.CreatedUnix),
			r.AuditSequence)
	}
	return s.ShowValue(r, t)
}
