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

// MaxToken is the maximum size of a token in bytes.
const MaxToken = 16 << 10

// tokenAlphabet is base64url (RFC 4648, section 5) and the dot.
const tokenAlphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_."

// maxCandidates limits how many keys are tried for one token, if an issuer uses one key id for
// several keys.
const maxCandidates = 4

// Token is a parsed JWT that has not been verified.
type Token struct {
	jws              *jose.JSONWebSignature
	signed           string // the text that the signature covers: header + "." + payload
	kid              string
	algorithm        string
	registeredClaims registeredClaims
	claims           Claims
}

// Parse reads a JWT (RFC 7519) in compact serialization. It verifies nothing.
func Parse(text string) (*Token, error) { return parse(text, MaxToken, parseClaims) }

func parse(text string, maxBytes int, readClaims func([]byte) (Claims, registeredClaims, error)) (*Token, error) {
	if len(text) > maxBytes {
		return nil, reject(Oversize)
	}
	// Reject characters outside the token alphabet. Base64 decoders skip line breaks, so the same
	// token could otherwise be written in many ways.
	if strings.ContainsFunc(text, func(r rune) bool { return !strings.ContainsRune(tokenAlphabet, r) }) {
		return nil, reject(Malformed)
	}
	header, rest, ok := strings.Cut(text, ".")
	if !ok {
		return nil, reject(Malformed)
	}
	fields, err := parseHeader(header)
	if err != nil {
		return nil, err
	}
	last := strings.LastIndexByte(rest, '.')
	if last < 0 {
		return nil, reject(Malformed)
	}
	if _, err := base64.RawURLEncoding.Strict().DecodeString(rest[:last]); err != nil {
		// Reject non-canonical base64. The go-jose library accepts it, so several spellings of a
		// token would be valid with the same signature.
		return nil, reject(Malformed)
	}
	jws, err := jose.ParseSignedCompact(text, allAlgorithms)
	if _, ok := errors.AsType[*jose.ErrUnexpectedSignatureAlgorithm](err); ok {
		return nil, reject(Algorithm)
	}
	if err != nil || len(jws.Signatures) != 1 {
		return nil, reject(Malformed)
	}
	t := &Token{
		jws: jws, signed: text[:len(header)+1+last], kid: jws.Signatures[0].Header.KeyID,
		algorithm: jws.Signatures[0].Header.Algorithm,
	}
	if t.kid != fields["kid"] || t.algorithm != fields["alg"] {
		return nil, reject(Malformed) // the go-jose library and parseHeader read the header differently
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

// parseHeader parses a JOSE header (RFC 7515, section 4) with the strict rules of parseClaims. It
// ignores keys and key URLs in the header (jwk, jku, x5u, x5c). It rejects a header that has
// "crit", because no extension is supported.
func parseHeader(encoded string) (Claims, error) {
	raw, err := base64.RawURLEncoding.Strict().DecodeString(encoded)
	if err != nil {
		return nil, reject(Malformed)
	}
	fields, _, err := parseClaims(raw)
	if err != nil {
		return nil, err
	}
	if _, ok := fields["crit"]; ok {
		return nil, reject(Malformed)
	}
	switch strings.ToLower(fields["typ"]) {
	case "", "jwt", "jose", "at+jwt":
		return fields, nil
	}
	return nil, reject(Malformed) // the "typ" header marks the token as meant for another purpose
}

// From returns the two values that can identify the token's issuer: the SPIFFE trust domain of the
// "sub" claim, and the "iss" claim. Either may be empty. For a JWT-SVID, use the trust domain,
// because SPIFFE does not define "iss" (SPIFFE JWT-SVID, section 3).
func (t *Token) From() (domain, iss string) {
	domain, _ = trustDomainOf(t.registeredClaims.subject)
	return domain, t.registeredClaims.issuer
}

// Unverified returns the claims without verifying them. Use them only for display.
func (t *Token) Unverified() Claims { return t.claims }

// Subject returns the token's sub claim, without verifying it.
func (t *Token) Subject() string { return t.registeredClaims.subject }

// Verify checks a token's signature and claims. If the token is invalid, the error is a *Rejection.
// The start argument is the cluster's time at the start of the call.
func (i *Issuer) Verify(ctx context.Context, t *Token, start time.Time) (*Assertion, error) {
	now := i.clockFrom(start)
	from, iss := t.From()
	if i.conf.Kind == OIDC {
		from = iss
	}
	if from != i.conf.URL {
		return nil, reject(OtherIssuer)
	}
	if !slices.Contains(i.conf.Algorithms, t.algorithm) {
		return nil, reject(Algorithm)
	}
	if err := i.verifySignature(ctx, t); err != nil {
		if why, _ := Reason(err); why == UnknownKey {
			i.unknownKey.Store(now().Unix())
		}
		return nil, err
	}
	if err := i.checkTimes(&t.registeredClaims, now()); err != nil {
		return nil, err
	}
	// Reject the token if it has no audience, or any audience that is not configured. Otherwise
	// another service that received the same token could replay it to log in here.
	if len(t.registeredClaims.audience) == 0 || slices.ContainsFunc(t.registeredClaims.audience, func(a string) bool {
		return !slices.Contains(i.conf.Audiences, a)
	}) {
		return nil, reject(OtherAudience)
	}
	if t.registeredClaims.subject == "" {
		return nil, reject(NoSubject)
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

// clockFrom returns a clock that starts at the given cluster time, and advances while the caller
// waits for the issuer's server. That wait can be longer than Leeway.
func (i *Issuer) clockFrom(start time.Time) func() time.Time {
	r, ok := i.keys.(*remote)
	if !ok {
		return func() time.Time { return start }
	}
	began := r.fetcher.clock()
	return func() time.Time { return start.Add(r.fetcher.clock().Sub(began)) }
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
		return reject(UnknownKey)
	}
	return reject(Signature)
}

// keyMatchesAlgorithm reports whether key has the type that the algorithm requires. The go-jose
// library checks this too, but repeating the check is an extra defense against algorithm confusion
// attacks.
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
		return reject(Malformed)
	case !now.Before(s.expires.Add(Leeway)):
		return reject(Expired)
	case now.Add(Leeway).Before(s.before), now.Add(Leeway).Before(s.iat):
		return reject(NotYet)
	case !s.iat.IsZero() && now.Sub(s.iat) > i.conf.MaxAge+Leeway,
		s.iat.IsZero() && s.expires.Sub(now) > i.conf.MaxAge+Leeway:
		return reject(TooOld)
	}
	return nil
}

// earliestIssueTime returns the token's issue time (the "iat" claim) minus Leeway. If the claim is
// missing, the issue time is assumed to be the expiry minus MaxAge.
func (i *Issuer) earliestIssueTime(s *registeredClaims) time.Time {
	at := s.iat
	if at.IsZero() {
		at = s.expires.Add(-i.conf.MaxAge)
	}
	return at.Add(-Leeway)
}

// id returns a hash that identifies a token for replay detection. The hash covers the "jti" claim,
// or the header and payload if that claim is missing. The signature is excluded, because an
// attacker can alter a signature and keep it valid.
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
