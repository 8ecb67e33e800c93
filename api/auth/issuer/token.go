package issuer

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// MaxToken bounds a token in bytes.
const MaxToken = 16 << 10

// tokenAlphabet is base64url (RFC 4648, section 5) and the dot.
const tokenAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."

// maxCandidates limits how many keys are tried for one token, if an issuer uses one key id for
// several keys.
const maxCandidates = 4

// Token is a parsed JWT that has not been verified.
type Token struct {
	jws              *jose.JSONWebSignature
	signed           string // header ‖ "." ‖ payload: what the signature covers
	kid              string
	algorithm        string
	registeredClaims registeredClaims
	claims           Claims
}

// Parse reads a JWT (RFC 7519) in compact serialization. It verifies nothing.
func Parse(text string) (*Token, error) { return parse(text, MaxToken, parseClaims) }

func parse(text string, maxBytes int, readClaims func([]byte) (Claims, registeredClaims, error)) (*Token, error) {
	if len(text) > maxBytes {
		return nil, refuse(Oversize)
	}
	// Reject other characters: base64 decoders skip line breaks, so one token could have many
	// encodings.
	if strings.ContainsFunc(text, func(r rune) bool { return !strings.ContainsRune(tokenAlphabet, r) }) {
		return nil, refuse(Malformed)
	}
	header, rest, ok := strings.Cut(text, ".")
	if !ok {
		return nil, refuse(Malformed)
	}
	fields, err := parseHeader(header)
	if err != nil {
		return nil, err
	}
	last := strings.LastIndexByte(rest, '.')
	if last < 0 {
		return nil, refuse(Malformed)
	}
	if _, err := base64.RawURLEncoding.Strict().DecodeString(rest[:last]); err != nil {
		return nil, refuse(Malformed) // go-jose re-encodes before verifying, so one signature would match many texts
	}
	jws, err := jose.ParseSignedCompact(text, allAlgorithms)
	if _, ok := errors.AsType[*jose.ErrUnexpectedSignatureAlgorithm](err); ok {
		return nil, refuse(Algorithm)
	}
	if err != nil || len(jws.Signatures) != 1 {
		return nil, refuse(Malformed)
	}
	t := &Token{
		jws: jws, signed: text[:len(header)+1+last], kid: jws.Signatures[0].Header.KeyID,
		algorithm: jws.Signatures[0].Header.Algorithm,
	}
	if t.kid != fields["kid"] || t.algorithm != fields["alg"] {
		return nil, refuse(Malformed) // go-jose and parseHeader must agree on the header
	}
	if t.claims, t.registeredClaims, err = readClaims(jws.UnsafePayloadWithoutVerification()); err != nil {
		return nil, err
	}
	return t, nil
}

var allAlgorithms = func() (all []jose.SignatureAlgorithm) {
	for _, a := range Algorithms() {
		all = append(all, jose.SignatureAlgorithm(a))
	}
	return all
}()

// parseHeader parses a JOSE header (RFC 7515, section 4) as strictly as claims. It ignores the key
// parameters (jwk, jku, x5u, x5c), and rejects "crit", because no extension is supported.
func parseHeader(encoded string) (Claims, error) {
	raw, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil {
		return nil, refuse(Malformed)
	}
	fields, _, err := parseClaims(raw)
	if err != nil {
		return nil, err
	}
	if _, ok := fields["crit"]; ok {
		return nil, refuse(Malformed)
	}
	switch strings.ToLower(fields["typ"]) {
	case "", "jwt", "jose", "at+jwt":
		return fields, nil
	}
	return nil, refuse(Malformed) // the token has another purpose, such as an access token
}

// From returns the token's possible issuers: the trust domain, if sub is a SPIFFE ID, and iss.
// Either may be empty. A JWT-SVID's iss has no meaning (SPIFFE JWT-SVID, section 3).
func (t *Token) From() (domain, iss string) {
	domain, _ = trustDomainOf(t.registeredClaims.subject)
	return domain, t.registeredClaims.issuer
}

// Unverified returns the claims without verifying them. Use them only for display.
func (t *Token) Unverified() Claims { return t.claims }

// Subject returns the subject that the token claims.
func (t *Token) Subject() string { return t.registeredClaims.subject }

// Verify verifies a token. A *Refusal says why it is not accepted. now is cluster time.
func (i *Issuer) Verify(ctx context.Context, t *Token, now time.Time) (*Assertion, error) {
	from, iss := t.From()
	if i.conf.Kind == OIDC {
		from = iss
	}
	if from != i.conf.URL {
		return nil, refuse(OtherIssuer)
	}
	if !slices.Contains(i.conf.Algorithms, t.algorithm) {
		return nil, refuse(Algorithm)
	}
	if err := i.verifySignature(ctx, t); err != nil {
		if why, _ := Reason(err); why == UnknownKey {
			i.unknownKey.Store(now.Unix())
		}
		return nil, err
	}
	if err := i.checkTimes(&t.registeredClaims, now); err != nil {
		return nil, err
	}
	// Accept only tokens that name no other audience, because that audience could replay the token
	// to log in here.
	if len(t.registeredClaims.audience) == 0 || slices.ContainsFunc(t.registeredClaims.audience, func(a string) bool {
		return !slices.Contains(i.conf.Audiences, a)
	}) {
		return nil, refuse(OtherAudience)
	}
	if t.registeredClaims.subject == "" {
		return nil, refuse(NoSubject)
	}
	claims := maps.Clone(t.claims)
	if i.conf.Kind == SPIFFE {
		withSPIFFE(claims)
	}
	return &Assertion{
		Claims: claims, Expires: t.registeredClaims.expires.Add(Leeway),
		Issued: i.earliestIssueTime(&t.registeredClaims), ID: i.id(t),
	}, nil
}

func (i *Issuer) verifySignature(ctx context.Context, t *Token) error {
	keys, err := i.keys.find(ctx, t.kid)
	if err != nil {
		return err
	}
	tried := 0
	for _, k := range keys {
		if k.Algorithm != "" && k.Algorithm != t.algorithm || !keyMatchesAlgorithm(k.Key, t.algorithm) {
			continue
		}
		if tried++; tried > maxCandidates {
			break
		}
		if _, err := t.jws.Verify(k.Key); err == nil {
			return nil
		}
	}
	if tried == 0 {
		return refuse(UnknownKey)
	}
	return refuse(Signature)
}

// keyMatchesAlgorithm reports whether key has the type that the algorithm requires. go-jose checks
// this too; it is repeated as a defense against algorithm confusion.
func keyMatchesAlgorithm(key any, algorithm string) bool {
	switch k := key.(type) {
	case *rsa.PublicKey:
		return strings.HasPrefix(algorithm, "RS") || strings.HasPrefix(algorithm, "PS")
	case *ecdsa.PublicKey:
		switch algorithm {
		case "ES256":
			return k.Curve == elliptic.P256()
		case "ES384":
			return k.Curve == elliptic.P384()
		case "ES512":
			return k.Curve == elliptic.P521()
		}
	case ed25519.PublicKey:
		return algorithm == "EdDSA"
	}
	return false
}

func (i *Issuer) checkTimes(s *registeredClaims, now time.Time) error {
	switch {
	case s.expires.IsZero():
		return refuse(Malformed)
	case !now.Before(s.expires.Add(Leeway)):
		return refuse(Expired)
	case now.Add(Leeway).Before(s.before), now.Add(Leeway).Before(s.iat):
		return refuse(NotYet)
	case !s.iat.IsZero() && now.Sub(s.iat) > i.conf.MaxAge+Leeway,
		s.iat.IsZero() && s.expires.Sub(now) > i.conf.MaxAge+Leeway:
		return refuse(TooOld)
	}
	return nil
}

// earliestIssueTime returns iat minus the leeway. Without iat, it returns the earliest time at
// which a token with this expiry would have been accepted.
func (i *Issuer) earliestIssueTime(s *registeredClaims) time.Time {
	at := s.iat
	if at.IsZero() {
		at = s.expires.Add(-i.conf.MaxAge)
	}
	return at.Add(-Leeway)
}

// id derives the assertion's ID from jti or, without jti, from the signed text. The signature is
// unsuitable, because it is malleable.
func (i *Issuer) id(t *Token) [sha256.Size]byte {
	what, text := "jti", t.registeredClaims.id
	if text == "" {
		what, text = "signed", t.signed
	}
	b := []byte("hizo/assertion/v1")
	for _, part := range []string{i.conf.URL, what, text} {
		b = binary.AppendUvarint(b, uint64(len(part)))
		b = append(b, part...)
	}
	return sha256.Sum256(b)
}
