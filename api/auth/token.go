package auth

import (
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"strings"
)

// TokenKind is the prefix of a token. It distinguishes the kinds of tokens, and lets secret
// scanners find leaked tokens with the pattern hizo[sel]?_[0-9A-Za-z]{49}
type TokenKind string

// The kinds of bearer secrets.
const (
	AccessToken    TokenKind = "hizo_"  // returned by a login
	SecretID       TokenKind = "hizos_" // a one-time secret with which a workload logs in
	EnrollmentCode TokenKind = "hizoe_" // authorizes creating the first user with the SecurityEngineer role
	LinkCode       TokenKind = "hizol_" // the secret in a one-time link, carried in the URL fragment
)

// A token consists of a prefix, 43 random base-62 characters (256 bits), and a 6-character CRC-32
// (IEEE) of the preceding text. The checksum adds no security, but lets the server and secret
// scanners recognize malformed tokens without a lookup.
const (
	alphabet     = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	randomChars  = 43 // ⌈256 / log2(62)⌉ characters hold 256 bits
	checkChars   = 6  // enough for a CRC-32, because 62^6 > 2^32
	redactedText = "[redacted]"
)

// ErrMalformedToken means that a text is not a token of the expected kind. The error does not quote
// the text.
var ErrMalformedToken = errors.New("malformed token: it is cut, mistyped, or of another kind")

// Token is a bearer secret. It is redacted when it is printed, logged or marshaled.
type Token struct {
	kind TokenKind
	text string
}

// NewToken generates a token from the system's random source.
func NewToken(kind TokenKind) Token {
	var seed [seedBytes]byte
	rand.Read(seed[:]) // never returns an error: crypto/rand crashes the program instead
	defer clear(seed[:])
	return DeriveToken(kind, seed[:])
}

// seedBytes is the minimum length of a token's seed.
const seedBytes = 32

// DeriveToken computes a token from a secret seed of at least 32 bytes. The result is
// deterministic, so a retried request can get the same token even though the token is not stored.
// Anyone who knows the seed can compute the token.
func DeriveToken(kind TokenKind, seed []byte) Token {
	if len(seed) < seedBytes {
		panic("auth: a token needs a seed of 32 bytes") // a shorter seed could be guessed
	}
	var b strings.Builder
	b.WriteString(string(kind))
	for block := 0; b.Len() < len(kind)+randomChars; block++ {
		// Expand the seed with HKDF (RFC 5869). One block almost always yields enough characters:
		// the chance that the loop repeats is 10^-50.
		stream, err := hkdf.Key(sha256.New, seed, nil, fmt.Sprintf("hizo/token-text/v1/%s/%d", kind, block), 128)
		if err != nil {
			panic(fmt.Sprintf("auth: hkdf: %v", err)) // HKDF fails only for more than 255 blocks of output
		}
		for _, c := range stream {
			// Skip bytes of 248 and above, so that all 62 characters are equally likely. 248 is the
			// largest multiple of 62 that fits in a byte.
			if c < 248 && b.Len() < len(kind)+randomChars {
				b.WriteByte(alphabet[c%62])
			}
		}
		clear(stream)
	}
	body := b.String()
	return Token{kind: kind, text: body + checksum(body)}
}

// ParseToken parses text as a token of the given kind.
func ParseToken(kind TokenKind, text string) (Token, error) {
	body, ok := strings.CutPrefix(text, string(kind))
	if !ok || len(body) != randomChars+checkChars {
		return Token{}, ErrMalformedToken
	}
	for i := range len(body) {
		if c := body[i]; (c < '0' || c > '9') && (c < 'A' || c > 'Z') && (c < 'a' || c > 'z') {
			return Token{}, ErrMalformedToken
		}
	}
	if cut := len(text) - checkChars; checksum(text[:cut]) != text[cut:] {
		return Token{}, ErrMalformedToken
	}
	return Token{kind: kind, text: text}, nil
}

func checksum(body string) string {
	sum := crc32.ChecksumIEEE([]byte(body))
	var out [checkChars]byte
	for i := range out {
		out[len(out)-1-i] = alphabet[sum%62]
		sum /= 62
	}
	return string(out[:])
}

// Hash returns the value that the cluster stores instead of the token. A token has 256 random bits,
// so the hash needs no salt or key stretching. The hash also covers the token's kind.
func (t Token) Hash() [sha256.Size]byte { return sha256.Sum256([]byte("hizo/token/v1\x00" + t.text)) }

// ID returns the token's public identifier for lists and the audit log: the first 8 bytes of its
// hash, in hex.
func (t Token) ID() string { return TokenID(t.Hash()) }

// TokenID is the ID of the token with this hash.
func TokenID(hash [sha256.Size]byte) string { return hex.EncodeToString(hash[:8]) }

// Reveal returns the text of the token. Use it only to deliver the token to its owner.
func (t Token) Reveal() string { return t.text }

func (Token) String() string               { return redactedText }
func (Token) GoString() string             { return redactedText }
func (Token) Format(f fmt.State, _ rune)   { _, _ = f.Write([]byte(redactedText)) }
func (Token) LogValue() slog.Value         { return slog.StringValue(redactedText) }
func (Token) MarshalText() ([]byte, error) { return []byte(redactedText), nil }
func (Token) MarshalJSON() ([]byte, error) { return []byte(`"` + redactedText + `"`), nil }
func (Token) MarshalBinary() ([]byte, error) {
	return nil, errors.New("a token is not stored: store its hash")
}
