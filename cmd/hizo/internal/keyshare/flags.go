package keyshare

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Flags are the flags that locate the key holders' unseal shares.
type Flags struct {
	ShareFile []string `type:"path" sep:"none" placeholder:"FILE" help:"File with an encrypted or plaintext share (default: prompt, or read standard input). Can be repeated."`
	Identity  string   `short:"i" type:"path" placeholder:"FILE" help:"The age identity that decrypts an encrypted share."`
}

// Submit calls `send` with the decrypted shares and a client, and then wipes the shares. The client
// has no token, because a share authenticates its own request.
func (c *Flags) Submit(s *cli.Session, send func(*client.Client, [][]byte) error) error {
	cfg, err := s.CredentialConfig()
	if err != nil {
		return err
	}
	cl, err := client.New(cfg)
	if err != nil {
		return err
	}
	defer cl.Close()
	shares, err := c.read(s)
	for _, share := range shares {
		defer clear(share)
	}
	if err != nil {
		return err
	}
	return send(cl, shares)
}

// read reads and decrypts the shares. On error it also returns the shares read so far.
func (c *Flags) read(s *cli.Session) ([][]byte, error) {
	var out [][]byte
	for _, path := range c.ShareFile {
		b, err := cli.ReadFile(path, cli.MaxInput)
		if err != nil {
			return out, fmt.Errorf("share: %w", err)
		}
		out = append(out, b)
	}
	if len(out) == 0 {
		b, err := c.readFromInput(s)
		if err != nil {
			return nil, err
		}
		out = append(out, b)
	}
	for i, b := range out {
		if !isAge(b) {
			out[i] = bytes.TrimSpace(b)
			continue
		}
		if c.Identity == "" {
			return out, errors.New("the share is encrypted: pass --identity FILE, the age identity of its key holder")
		}
		plain, err := OpenAge(b, c.Identity)
		if err != nil {
			return out, err
		}
		out[i] = bytes.TrimSpace(plain)
	}
	return out, nil
}

func (c *Flags) readFromInput(s *cli.Session) ([]byte, error) {
	if s.Interactive() {
		return s.Ask("Share (hizoshare1…)")
	}
	return s.ReadStdinSecret("share")
}
