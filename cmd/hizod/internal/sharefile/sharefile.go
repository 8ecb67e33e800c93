// Package sharefile reads key holders' unseal shares, and the age identities that decrypt them.
package sharefile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"filippo.io/age"

	"filippo.io/age/armor"
)

// ReadIdentities reads files with age identities.
func ReadIdentities(paths ...string) ([]age.Identity, error) {
	var out []age.Identity
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("identity: %w", err)
		}
		list, err := age.ParseIdentities(f)
		if err := errors.Join(err, f.Close()); err != nil {
			return nil, fmt.Errorf("identity %s: %w", path, err)
		}
		out = append(out, list...)
	}
	return out, nil
}

// Read returns the unseal share in a file. If the file is encrypted with age, Read decrypts it with
// one of the identities.
func Read(path string, identities []age.Identity) (string, error) {
	b, err := ReadSmall(path)
	if err != nil {
		return "", fmt.Errorf("share: %w", err)
	}
	if !bytes.HasPrefix(bytes.TrimSpace(b), []byte(armor.Header)) {
		return strings.TrimSpace(string(b)), nil
	}
	if len(identities) == 0 {
		return "", fmt.Errorf("share %s is encrypted: pass --identity FILE, the age identity of its key holder", path)
	}
	opened, err := age.Decrypt(armor.NewReader(bytes.NewReader(b)), identities...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return "", fmt.Errorf("share %s belongs to another key holder: pass their identity with --identity FILE", path)
	}
	if err != nil {
		return "", fmt.Errorf("share %s: %w", path, err)
	}
	text, err := io.ReadAll(io.LimitReader(opened, 4<<10))
	return strings.TrimSpace(string(text)), err
}

// ReadSmall returns up to the first 1 MiB of a file.
func ReadSmall(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, 1<<20))
}
