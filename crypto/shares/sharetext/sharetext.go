// Package sharetext encodes Shamir shares as text. It treats a share as opaque bytes, so that the
// client need not import the `shares` package and its dependencies.
//
//	text: bech32m (BIP 350) with the human-readable part "hizoshare"
package sharetext

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"github.com/btcsuite/btcd/btcutil/bech32"

	"github.com/hizo/hizo/crypto/aad"
)

const (
	// Size is the length of a share in bytes.
	Size = 60
	hrp  = "hizoshare"
	// textSize is the exact length of an encoded share, including the separator and the 6-character
	// checksum.
	textSize = len(hrp) + 1 + (Size*8+4)/5 + 6
)

// ErrText means that a text is not a share: it was mistyped or cut short, or it is something else.
var ErrText = errors.New(
	"not a share: the text does not match its checksum; compare it with the original, character by character")

// Encode returns the bech32m text (BIP 350) of a share, which must have Size bytes. The text has
// 112 characters and is secret. Its checksum always detects up to three mistyped characters, and
// detects larger errors with a probability of 1 - 2^-30. Encode does not fail for a share of the
// right size.
func Encode(share []byte) (string, error) {
	groups, err := bech32.ConvertBits(share, 8, 5, true)
	if err != nil {
		return "", fmt.Errorf("encode a share: %w", err)
	}
	defer clear(groups)
	return bech32.EncodeM(hrp, groups)
}

// Decode parses the text form of a share, ignoring surrounding white space. The caller wipes the
// result, which has Size bytes. A wrong length, prefix or checksum causes ErrText. Errors never
// quote the input. They also never wrap an error from package bech32, because such an error could
// reveal the share's checksum.
func Decode(text string) ([]byte, error) {
	text = strings.TrimSpace(text)
	if len(text) != textSize {
		return nil, fmt.Errorf("%w (it has %d characters, a share has %d)", ErrText, len(text), textSize)
	}
	prefix, groups, version, err := bech32.DecodeNoLimitWithVersion(text)
	if err != nil || prefix != hrp || version != bech32.VersionM {
		return nil, ErrText
	}
	defer clear(groups)
	share, err := bech32.ConvertBits(groups, 5, 8, false)
	if err != nil {
		return nil, ErrText
	}
	return share, nil
}

// Confirmation returns a 32-byte code that a key holder submits to prove that they can read their
// share. The code is a SHA-256 hash of the share. The share can't be guessed from the code, because
// the share contains 252 random bits.
func Confirmation(share []byte) []byte {
	sum := sha256.Sum256(aad.AppendBytes(aad.AppendString(nil, "hizo/share/confirm/v1"), share))
	return sum[:]
}
