// Package shares splits a secret into n shares, of which any t reconstruct it (Shamir's secret
// sharing).
//
// A deal is one set of shares that were generated together. Each deal has a new 32-byte secret,
// derived by HKDF from a random ristretto255 scalar (RFC 9496). The Deal type holds the public
// metadata, including a salted hash of each share for detecting wrong shares. Feldman commitments
// are not used, because they would reveal the secret to a quantum computer.
//
//	share, 60 bytes:  format(1) cluster(16) set(1) deal(8) threshold(1) index(1) value(32)
//
// Package sharetext implements the text form of a share. This package never writes shares to disk.
// A node stores its own share encrypted by its seal device (see StorageAAD).
package shares

import (
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"

	"github.com/cloudflare/circl/group"

	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/crypto/shares/sharetext"
)

// Set says who holds a group of shares: the nodes or the key holders.
type Set uint8

// There are two sets of shares. The cluster stores two encrypted copies of the root key, and each
// set unlocks one copy.
const (
	NodeSet      Set = 1 // each voting node has a share, encrypted by the node's HSM
	KeyHolderSet Set = 2 // each key holder has a share
)

// String implements fmt.Stringer.
func (s Set) String() string {
	switch s {
	case NodeSet:
		return "node"
	case KeyHolderSet:
		return "key holder"
	}
	return fmt.Sprintf("Set(%d)", uint8(s))
}

func (s Set) valid() bool { return s == NodeSet || s == KeyHolderSet }

// DealID is the random ID of a deal, that is, of one set of Shamir shares.
type DealID [8]byte

// String returns the ID as 16 hex digits.
func (d DealID) String() string { return hex.EncodeToString(d[:]) }

const (
	shareFormat = 1
	valueSize   = 32
)

var (
	// ErrText means that a text is not a share.
	ErrText = sharetext.ErrText
	// ErrFormat means that data is not a valid encoding of a Share or a Deal.
	ErrFormat = errors.New("not a share or share set of a known format")
)

// Share is the share of one node or key holder. Printing or logging it does not reveal its value.
type Share struct {
	Cluster   [16]byte
	Set       Set
	Deal      DealID
	Threshold uint8
	Index     uint8 // x coordinate of the share, 1 to Deal.Count; x = 0 would be the secret itself
	value     secret.Bytes
}

// ID returns a description that identifies the share in messages. It does not contain the share's
// value.
func (s Share) ID() string {
	return fmt.Sprintf("%s share %d of share set %s", s.Set, s.Index, s.Deal)
}

// String implements fmt.Stringer.
func (s Share) String() string { return s.ID() + " " + secret.Redacted }

// GoString implements fmt.GoStringer.
func (s Share) GoString() string { return s.String() }

// Format implements fmt.Formatter for every verb.
func (s Share) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(s.String())) }

// LogValue implements slog.LogValuer.
func (s Share) LogValue() slog.Value { return slog.StringValue(s.String()) }

// MarshalJSON returns the redacted result of s.String as a JSON string, and never fails. Only Text,
// Encrypt and MarshalBinary encode the share's value.
func (s Share) MarshalJSON() ([]byte, error) { return []byte(`"` + s.String() + `"`), nil }

// Wipe overwrites the value in memory.
func (s Share) Wipe() { s.value.Wipe() }

// MarshalBinary encodes the share, including its secret value, in sharetext.Size bytes. The package
// comment shows the layout. The caller wipes the result. An incomplete share, such as the zero
// value, causes ErrFormat.
func (s Share) MarshalBinary() ([]byte, error) {
	if !s.Set.valid() || s.Index == 0 || s.Threshold == 0 || s.value.Len() != valueSize {
		return nil, ErrFormat
	}
	b := make([]byte, 0, sharetext.Size)
	b = append(b, shareFormat)
	b = append(b, s.Cluster[:]...)
	b = append(b, byte(s.Set))
	b = append(b, s.Deal[:]...)
	b = append(b, s.Threshold, s.Index)
	return append(b, s.value.Reveal()...), nil
}

// UnmarshalBinary decodes a result of MarshalBinary, and does not retain b. If the length or any
// field is invalid, it returns ErrFormat and leaves s unchanged. It does not check that the share
// is genuine. Use Deal.Check for that.
func (s *Share) UnmarshalBinary(b []byte) error {
	if len(b) != sharetext.Size || b[0] != shareFormat {
		return ErrFormat
	}
	out := Share{Set: Set(b[17]), Threshold: b[26], Index: b[27]}
	copy(out.Cluster[:], b[1:17])
	copy(out.Deal[:], b[18:26])
	if !out.Set.valid() || out.Index == 0 || out.Threshold == 0 {
		return ErrFormat
	}
	if err := group.Ristretto255.NewScalar().UnmarshalBinary(b[28:]); err != nil {
		// The value is not reduced modulo the group order. Reject it, so that each share has only
		// one encoding.
		return ErrFormat
	}
	out.value = secret.Copy(b[28:])
	*s = out
	return nil
}

// Text encodes the share as 112 characters of bech32m (BIP 350), starting with "hizoshare1". The
// result is secret. It returns ErrFormat if the share is incomplete.
func (s Share) Text() (string, error) {
	b, err := s.MarshalBinary()
	if err != nil {
		return "", err
	}
	defer clear(b)
	return sharetext.Encode(b)
}

// ParseText decodes a result of Share.Text, ignoring surrounding white space. It returns ErrText
// for a wrong length, prefix or checksum, and ErrFormat for invalid content. Errors never quote the
// input.
func ParseText(text string) (Share, error) {
	b, err := sharetext.Decode(text)
	if err != nil {
		return Share{}, err
	}
	defer clear(b)
	var s Share
	err = s.UnmarshalBinary(b)
	return s, err
}

// StorageAAD returns the additional authenticated data with which a node encrypts its share for
// storage. It ensures that a stored share can't be decrypted for another cluster, node or set of
// shares.
func StorageAAD(cluster [16]byte, deal DealID, node string) []byte {
	return aad.Tuple("hizo/share/stored/v1", cluster[:], deal[:], []byte(node))
}
