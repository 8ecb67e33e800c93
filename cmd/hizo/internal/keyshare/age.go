package keyshare

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Each key holder has a Shamir share of the unseal key. The share is encrypted with the age tool.
// The holder's private key, which decrypts it, is called an age identity.

// ParseRecipients parses the --key-holder flags. Each value is an age recipient (a public key), or
// @FILE for a file that contains a recipient.
func ParseRecipients(flags []string) ([]string, error) {
	var out []string
	for i, f := range flags {
		text := f
		if path, ok := strings.CutPrefix(f, "@"); ok {
			b, err := cli.ReadFile(path, 64<<10)
			if err != nil {
				return nil, fmt.Errorf("--key-holder: %w", err)
			}
			text = string(b)
		}
		parsed, err := age.ParseRecipients(strings.NewReader(text)) //nolint:staticcheck // also accepts X25519
		if err != nil || len(parsed) != 1 {
			// Never quote the value: it can be a private key.
			advice := "`hizo operator keygen` generates them"
			if strings.Contains(text, "AGE-SECRET-KEY-") {
				advice = "this is a private key, which only its holder may have: " +
					"pass the public key that `hizo operator keygen` printed"
			} else if text == f {
				advice = "put @ before the name of a file; " + advice
			}
			return nil, fmt.Errorf("key holder %d: --key-holder takes one age recipient (age1…), or @FILE with one: %s",
				i+1, advice)
		}
		for line := range strings.Lines(text) {
			if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
				out = append(out, line)
			}
		}
	}
	return out, nil
}

// isAge reports whether b is an age-encrypted file, binary or armored.
func isAge(b []byte) bool {
	b = bytes.TrimSpace(b)
	return bytes.HasPrefix(b, []byte(armor.Header)) || bytes.HasPrefix(b, []byte("age-encryption.org/"))
}

// OpenAge decrypts a key holder's share with the age identity in a file.
func OpenAge(sealed []byte, identityFile string) ([]byte, error) {
	f, err := cli.ReadFile(identityFile, 1<<20)
	if err != nil {
		return nil, fmt.Errorf("age identity: %w", err)
	}
	defer clear(f)
	identities, err := age.ParseIdentities(bytes.NewReader(f))
	if err != nil {
		return nil, fmt.Errorf("%s is not an identity file of age: pass the file that `hizo operator keygen` wrote",
			identityFile)
	}
	var in io.Reader = bytes.NewReader(sealed)
	if trimmed := bytes.TrimSpace(sealed); bytes.HasPrefix(trimmed, []byte(armor.Header)) {
		in = armor.NewReader(bytes.NewReader(trimmed))
	}
	r, err := age.Decrypt(in, identities...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, fmt.Errorf("the share belongs to another key holder: the identity in %s can't decrypt it",
			identityFile)
	}
	if err != nil {
		return nil, fmt.Errorf("decrypt the share: %w", err)
	}
	plain, err := io.ReadAll(io.LimitReader(r, cli.MaxInput))
	if err != nil {
		return nil, fmt.Errorf("decrypt the share: %w", err)
	}
	return plain, nil
}
