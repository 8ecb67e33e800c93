package issuer

import (
	"bytes"
	"cmp"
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

// Account is what a verified ID token says about a user.
type Account struct {
	Subject string   // identifies the user at the provider
	Groups  []string // sorted; empty unless ProviderConfig.GroupsClaim is set
	// Username is the preferred_username claim, or the email claim as a fallback. It can be empty.
	// Do not use it to identify the user, because users may be able to choose it (OpenID Connect
	// Core 1.0, section 5.7).
	Username string
}

// verify verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7). The nonce argument is
// empty in the OAuth device flow.
func (p *Provider) verify(ctx context.Context, text, clientID, nonce string, now func() time.Time) (*Account, error) {
	t, err := parse(text, maxIDToken, parseIDClaims)
	if err != nil {
		return nil, err
	}
	if err := p.verifier.verifySignature(ctx, t); err != nil {
		if why, _ := Reason(err); why == NoKeys {
			return nil, err
		}
		p.remote.refresh(ctx, fetchTimeout) // the provider may have reused a key ID for a new key
		if err := p.verifier.verifySignature(ctx, t); err != nil {
			return nil, err
		}
	}
	s := &t.registeredClaims
	party, named := t.claims["azp"]
	switch {
	case s.issuer != p.conf.URL && "https://"+s.issuer != p.conf.URL: // Google may omit the scheme
		return nil, reject(OtherIssuer)
	case !slices.Contains(s.audience, clientID), (named || len(s.audience) > 1) && party != clientID:
		return nil, reject(OtherAudience)
	case t.claims["nonce"] != nonce:
		return nil, reject(OtherNonce)
	case s.subject == "":
		return nil, reject(NoSubject)
	case s.iat.IsZero() || len(s.subject) > maxSubject:
		return nil, reject(Malformed)
	}
	if err := p.verifier.checkTimes(s, now()); err != nil {
		return nil, err
	}
	var claims map[string]any
	dec := json.NewDecoder(bytes.NewReader(t.jws.UnsafePayloadWithoutVerification())) // verified above
	if dec.UseNumber(); dec.Decode(&claims) != nil {
		return nil, reject(Malformed)
	}
	username, _ := claims["preferred_username"].(string)
	email, _ := claims["email"].(string)
	groups, err := readGroups(claims, p.conf.GroupsClaim)
	return &Account{Subject: s.subject, Groups: groups, Username: cmp.Or(username, email)}, err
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
