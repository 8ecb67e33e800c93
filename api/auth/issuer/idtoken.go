package issuer

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"time"
)

const (
	maxIDToken    = 64 << 10         // size limit in bytes; large because some providers include all of a user's groups
	maxIDTokenAge = 10 * time.Minute // Entra ID dates its tokens back by five minutes
	maxSubject    = 255              // size limit in bytes (OpenID Connect Core 1.0, section 2)
)

// verify verifies an ID token and returns its subject (OpenID Connect Core 1.0, section 3.1.3.7).
// The nonce argument is empty in the OAuth device flow.
func (p *Provider) verify(ctx context.Context, text, clientID, nonce string, now time.Time) (string, error) {
	t, err := parse(text, maxIDToken, parseIDClaims)
	if err != nil {
		return "", err
	}
	if p.verifier.verifySignature(ctx, t) != nil {
		p.remote.refresh(ctx, loginWait) // the provider may have reused a key ID for a new key
		if err := p.verifier.verifySignature(ctx, t); err != nil {
			return "", err
		}
	}
	s := &t.registeredClaims
	party, named := t.claims["azp"]
	switch {
	case s.issuer != p.conf.URL && "https://"+s.issuer != p.conf.URL: // Google may omit the scheme
		return "", reject(OtherIssuer)
	case !slices.Contains(s.audience, clientID), (named || len(s.audience) > 1) && party != clientID:
		return "", reject(OtherAudience)
	case t.claims["nonce"] != nonce:
		return "", reject(OtherNonce)
	case s.subject == "":
		return "", reject(NoSubject)
	case s.iat.IsZero() || len(s.subject) > maxSubject:
		return "", reject(Malformed)
	}
	if err := p.verifier.checkTimes(s, now); err != nil {
		return "", err
	}
	return s.subject, nil
}

// parseIDClaims is like parseClaims, but parses only the claims needed to verify an ID token. Other
// claims are skipped without validation.
func parseIDClaims(payload []byte) (Claims, registeredClaims, error) {
	dec := json.NewDecoder(bytes.NewReader(payload))
	if t, _ := dec.Token(); t != json.Delim('{') || !json.Valid(payload) {
		return nil, registeredClaims{}, reject(Malformed)
	}
	var kept [][]byte
	for dec.More() {
		t, err := dec.Token()
		var value json.RawMessage
		if err != nil || dec.Decode(&value) != nil {
			return nil, registeredClaims{}, reject(Malformed)
		}
		if name, _ := t.(string); isRegisteredClaim(name) || name == "azp" || name == "nonce" {
			kept = append(kept, append([]byte(quote(name)+":"), value...))
		}
	}
	return parseClaims(slices.Concat([]byte("{"), bytes.Join(kept, []byte(",")), []byte("}")))
}
