package secret

import (
	"errors"
	"maps"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/secretfile"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type exportCmd struct {
	Where  string `arg:"" optional:"" name:"vault[/path]" help:"Secret, vault or path to export (default: all vaults). End a path with a slash to export all secrets below it."`
	Dotenv bool   `help:"Export one secret as a .env file instead of JSON. All values become text."`
	Out    string `short:"o" type:"path" placeholder:"FILE" help:"Write a new file that only you can read, instead of standard output."`
	Reason string `default:"export" placeholder:"TEXT" help:"Reason to record in the audit log."`
}

func (c *exportCmd) Run(s *cli.Session, cl *client.Client) error {
	vault, path, _ := strings.Cut(c.Where, "/")
	several := path == "" || strings.HasSuffix(path, "/")
	if vault == "" && path != "" {
		return errors.New("the path names no vault: write VAULT/PATH")
	}
	if several && c.Dotenv {
		return errors.New("a .env file holds one secret: name it as VAULT/PATH")
	}
	if err := cli.CheckNew(c.Out); err != nil {
		return err
	}
	names, err := []string{c.Where}, error(nil)
	if several {
		if names, err = secretsBelow(s, cl, vault, path); err != nil {
			return err
		}
	}
	secrets := map[string]secretfile.Secret{}
	for _, full := range names {
		var secret cli.SecretName
		if err := secret.UnmarshalText([]byte(full)); err != nil {
			return err
		}
		got, err := cl.Secrets().Reveal(s.Ctx, &hizov1.RevealRequest{
			Vault: secret.Vault, Path: secret.Path, Reason: c.Reason,
		})
		if code := status.Code(err); several && (code == codes.PermissionDenied || code == codes.NotFound) {
			s.Note("%s is left out: %v", full, err)
			continue
		}
		if err != nil {
			return err
		}
		defer wipeFields(got.GetFields())
		secrets[strings.TrimPrefix(strings.TrimPrefix(full, c.Where), "/")] = secretfile.Secret{
			Fields: got.GetFields(), JSON: got.GetJsonFields(),
		}
	}
	if len(secrets) == 0 {
		return errors.New("no secrets found that you can reveal: `hizo secret list` shows what a vault holds")
	}
	text, err := c.text(s, secrets)
	if err != nil {
		return err
	}
	defer clear(text)
	if c.Out != "" {
		return s.ShowFile(c.Out, cli.WriteNew(c.Out, text, 0o600))
	}
	if c.Dotenv {
		return s.ShowDocument("dotenv", string(text))
	}
	_, err = s.Stdout.Write(text)
	return err
}

func (c *exportCmd) text(s *cli.Session, secrets map[string]secretfile.Secret) ([]byte, error) {
	if c.Dotenv {
		text, notPortable, err := secrets[""].Dotenv()
		if len(notPortable) > 0 {
			s.Note("warning: python-dotenv, Docker Compose or bash cannot read back %s: export JSON instead",
				strings.Join(notPortable, ", "))
		}
		if fields := secrets[""].NotLiteral(); len(fields) > 0 {
			s.Note("warning: Hizo would read %s as a reference or ciphertext, and resolve or reject it: "+
				"export JSON instead", strings.Join(fields, ", "))
		}
		return text, err
	}
	compact := secretfile.Marshal(secrets)
	defer clear(compact)
	if format := s.Flags.Format; format == "yaml" {
		// The YAML encoder is lossy, for example for long numbers. If the result does not
		// round-trip, fall back to JSON, which is valid YAML.
		text, _ := cli.Encode(format, compact)
		if back, err := (secretfile.Source{}).Parse(text); err == nil &&
			maps.EqualFunc(back.Secrets, secrets, secretfile.Secret.Equal) {
			return text, nil
		}
	}
	return cli.Encode("json", compact)
}

// secretsBelow returns the VAULT/PATH names of the secrets whose paths begin with prefix. An empty
// vault name selects all vaults that the caller is allowed to list.
func secretsBelow(s *cli.Session, cl *client.Client, vault, prefix string) (names []string, err error) {
	err = eachVault(s, cl, vault, func(vault string) error {
		for req := (&hizov1.ListSecretsRequest{Vault: vault, Prefix: prefix}); ; {
			page, err := cl.Secrets().List(s.Ctx, req)
			for _, item := range page.GetItems() {
				names, req.After = append(names, vault+"/"+item.GetPath()), item.GetPath()
			}
			if !page.GetMore() {
				return err
			}
		}
	})
	return names, err
}
