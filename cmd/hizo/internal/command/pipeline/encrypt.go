package pipeline

import (
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/crypto/secret"
)

type encryptCmd struct {
	Pipeline cli.PipelineName `required:"" placeholder:"VAULT/NAME" help:"The pipeline whose runs get the value."`
	Name     string           `required:"" placeholder:"VAR" help:"The only variable that can receive the value."`
	Key      string           `required:"" type:"path" placeholder:"FILE" help:"File with the pipeline's public key, as \"hizo pipeline key\" prints it."`
	Expires  cli.Duration     `default:"90d" placeholder:"TIME" help:"How long runs can use the value, such as 90d or 12h. The maximum is one year."`
	From     string           `default:"-" placeholder:"FILE" help:"Read the value from a file instead of standard input."`
}

// encryptResult is the JSON output of `hizo pipeline encrypt`.
type encryptResult struct {
	Pipeline    string `json:"pipeline"`
	Variable    string `json:"variable"`
	KeyID       string `json:"key_id"`
	ID          string `json:"id"`
	ExpiresUnix int64  `json:"expires_unix,string"`
	Encrypted   string `json:"encrypted"`
}

// Run encrypts a value offline. It needs the pipeline's key file, and the cluster's CA certificate
// to verify that key.
func (c *encryptCmd) Run(s *cli.Session) error {
	p := c.Pipeline.PipelineName
	if _, err := name.Variable(c.Name); err != nil {
		return err
	}
	key, err := pipelineKey(s, c.Key)
	if err != nil {
		return err
	}
	if at := (name.PipelineName{Vault: key.Vault, Name: key.Pipeline}); at != p {
		return fmt.Errorf("%s is the key of the pipeline %s, not of %s: get the right one with `hizo pipeline key %s`",
			c.Key, at, p, p)
	}
	now := time.Now()
	expires := now.Add(time.Duration(c.Expires)).Unix()
	if err := encryptedvar.CheckExpiry(now, expires); err != nil {
		return err
	}
	value, err := c.value(s)
	defer clear(value)
	if err != nil {
		return err
	}
	encrypted, err := encryptedvar.New(key.Public, key.Target(c.Name), expires, secret.New(value))
	if err != nil {
		return err
	}
	if s.Flags.Format == "table" {
		_, err = fmt.Fprintln(s.Stdout, encrypted.Text())
		return err
	}
	return s.ShowValue(encryptResult{
		Pipeline: p.String(), Variable: c.Name, KeyID: hex.EncodeToString(encrypted.KeyID[:]),
		ID: encrypted.ID().String(), ExpiresUnix: expires, Encrypted: encrypted.Text(),
	}, cli.Table{})
}

// pipelineKey reads a key file and checks that the cluster's CA signed it.
func pipelineKey(s *cli.Session, path string) (*encryptedvar.Key, error) {
	file, err := cli.ReadFile(path, encryptedvar.MaxKeyFile)
	if err != nil {
		return nil, fmt.Errorf("key file: %w", err)
	}
	key, err := encryptedvar.ParseKey(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	ca, err := s.ReadCA()
	if err != nil {
		return nil, fmt.Errorf("the key file can't be checked: %w", err)
	}
	if err := key.Verify(ca); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return key, nil
}

// value reads the value to encrypt.
func (c *encryptCmd) value(s *cli.Session) ([]byte, error) {
	var value []byte
	var err error
	switch {
	case c.From != "-":
		value, err = cli.ReadFile(c.From, cli.MaxInput)
	case s.Interactive():
		value, err = s.Ask("Value of " + c.Name)
	default:
		value, err = s.ReadStdin()
	}
	if err != nil {
		return nil, err
	}
	if len(value) == 0 {
		return nil, errors.New("the value is empty: pass it on standard input, or with --from FILE")
	}
	s.WarnNewline(c.Name, value)
	return value, nil
}
