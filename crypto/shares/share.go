// Package shares splits a secret into n shares, of which any t reconstruct it (Shamir's secret
// sharing).
//
// A deal is one such splitting, with a new secret each time. The secret has 32 bytes and is derived
// by HKDF from a random scalar of ristretto255 (RFC 9496). Deal is the public part of a deal and is
// replicated. It has a salted hash of each share, so a wrong share is recognized when it is
// entered. (Feldman's commitments would reveal the secret to a quantum computer.)
//
//	share, 60 bytes:  format(1) cluster(16) set(1) deal(8) threshold(1) index(1) value(32)
//
// Package sharetext has the text form of a share. This package writes no shares to disk. Nodes
// encrypt their share with their seal before they store it, with StorageAAD as context.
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

// There are two sets. The root key is stored twice, encrypted once for each set.
const (
	NodeSet     Set = 1 // each voter has a share, encrypted by its HSM
	OperatorSet Set = 2 // each key holder has a share
)

// String implements fmt.Stringer.
func (s Set) String() string {
	switch s {
	case NodeSet:
		return "node"
	case OperatorSet:
		return "operator"
	}
	return fmt.Sprintf("Set(%d)", uint8(s))
}

func (s Set) valid() bool { return s == NodeSet || s == OperatorSet }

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
	// ErrFormat means that bytes are not a share or deal in a known format.
	ErrFormat = errors.New("not a share or deal of a known format")
)

// Share is the share of one node or key holder. Printing or logging it does not reveal its value.
type Share struct {
	Cluster   [16]byte
	Set       Set
	Deal      DealID
	Threshold uint8
	Index     uint8 // x coordinate, 1 to Count; never 0, where the polynomial equals the secret
	value     secret.Bytes
}

// ID returns a name of the share for messages. It does not contain the value.
func (s Share) ID() string {
	return fmt.Sprintf("%s share %d of deal %s", s.Set, s.Index, s.Deal)
}

// String implements fmt.Stringer.
func (s Share) String() string { return s.ID() + " " + secret.Redacted }

// GoString implements fmt.GoStringer.
func (s Share) GoString() string { return s.String() }

// Format implements fmt.Formatter for every verb.
func (s Share) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(s.String())) }

// LogValue implements slog.LogValuer.
func (s Share) LogValue() slog.Value { return slog.StringValue(s.String()) }

// MarshalJSON returns String as a JSON string, and never fails. Only Text, Encrypt and
// MarshalBinary encode the value.
func (s Share) MarshalJSON() ([]byte, error) { return []byte(`"` + s.String() + `"`), nil }

// Wipe overwrites the value in memory.
func (s Share) Wipe() { s.value.Wipe() }

// MarshalBinary encodes the share with its value in sharetext.Size bytes; see the package comment.
// The caller wipes the result. It returns ErrFormat if the share is incomplete, like the zero
// Share.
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

// UnmarshalBinary decodes a result of MarshalBinary, and copies the value. For a wrong length,
// format, set, index, threshold or scalar it returns ErrFormat and leaves s unchanged. Deal.Check
// verifies the value.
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
		return ErrFormat // reject unreduced scalars, so that each share has only one encoding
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

// StorageAAD returns the AAD with which a node's seal wraps its share. A wrapped share therefore
// does not decrypt for another cluster, node or set of shares.
func StorageAAD(cluster [16]byte, deal DealID, node string) []byte {
	return aad.Tuple("hizo/share/stored/v1", cluster[:], deal[:], []byte(node))
}
