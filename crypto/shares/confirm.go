package shares

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/hizo/hizo/crypto/shares/sharetext"
)

// ErrRecipient means that a string is not an age recipient, which is a public key for the age
// encryption tool.
var ErrRecipient = errors.New("not an age recipient (age1…): generate one with `hizo operator keygen`")

// maxRecipient is the maximum length of an age recipient (public key). A post-quantum recipient has
// about 2,000 characters.
const maxRecipient = 8 << 10

// ParseRecipient parses a key holder's age recipient ("age1…", https://c2sp.org/age). The text must
// be one line of at most 8 KiB with exactly one recipient. Otherwise ParseRecipient returns
// ErrRecipient.
func ParseRecipient(text string) (age.Recipient, error) {
	if len(text) > maxRecipient || strings.ContainsAny(text, "\n\r") {
		return nil, ErrRecipient
	}
	// X25519 recipients are not post-quantum, but the age of current Linux distributions has no others.
	list, err := age.ParseRecipients(strings.NewReader(text)) //nolint:staticcheck
	if err != nil || len(list) != 1 {
		return nil, ErrRecipient
	}
	return list[0], nil
}

// Encrypt returns an ASCII-armored age file (https://c2sp.org/age) that holds the share's Text and
// a newline. Only the recipient can decrypt it. It returns ErrFormat if the share is incomplete, or
// an error of package age.
func (s Share) Encrypt(to age.Recipient) ([]byte, error) {
	text, err := s.Text()
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	armored := armor.NewWriter(&out)
	w, err := age.Encrypt(armored, to)
	if err != nil {
		return nil, fmt.Errorf("encrypt a share: %w", err)
	}
	if _, err := w.Write([]byte(text + "\n")); err != nil {
		return nil, fmt.Errorf("encrypt a share: %w", err)
	}
	if err := errors.Join(w.Close(), armored.Close()); err != nil {
		return nil, fmt.Errorf("encrypt a share: %w", err)
	}
	return out.Bytes(), nil
}

// Confirmation returns a 32-byte code derived from the share. A key holder submits the code to
// prove that they can read their share. Confirmation returns ErrFormat if the share is incomplete.
func (s Share) Confirmation() ([]byte, error) {
	b, err := s.MarshalBinary()
	if err != nil {
		return nil, err
	}
	defer clear(b)
	return sharetext.Confirmation(b), nil
}
