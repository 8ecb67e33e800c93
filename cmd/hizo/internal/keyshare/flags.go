package keyshare

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Flags are the flags that locate the key holders' unseal shares.
type Flags struct {
	File      []string `arg:"" optional:"" type:"path" help:"Share files, each containing one share. Equivalent to --share-file."`
	ShareFile []string `type:"path" sep:"none" placeholder:"FILE" help:"File with an encrypted or plaintext share (default: prompt, or read standard input). Can be repeated."`
	Identity  string   `short:"i" type:"path" placeholder:"FILE" help:"The age identity that decrypts an encrypted share."`
}

// ReadShares reads and decrypts the shares. On error it also returns the shares read so far, so
// that the caller can wipe them.
func (c *Flags) ReadShares(s *cli.Session) ([][]byte, error) {
	var out [][]byte
	for _, path := range slices.Concat(c.File, c.ShareFile) {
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
