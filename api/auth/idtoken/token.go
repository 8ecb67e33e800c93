package idtoken

import (
	"crypto/x509"
	"encoding/json"
	"fmt"

	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Claims are the claims of an ID token (OpenID Connect Core 1.0, section 2). Times are Unix
// seconds.
type Claims struct {
	Issuer    string `json:"iss"`
	Subject   string `json:"sub"`
	Audience  string `json:"aud"`
	IssuedAt  int64  `json:"iat"`
	Expires   int64  `json:"exp"`
	ID        string `json:"jti"`
	Vault     string `json:"vault"`
	Pipeline  string `json:"pipeline"`
	Principal string `json:"principal"`
}

// Sign signs the claims with key k, and returns the JWT in compact serialization.
func Sign(ring *keyring.Keyring, k fsm.IDKey, c Claims) (secret.Bytes, error) {
	der, err := ring.Open(keyring.Audit, k.Generation, k.Private, keyAAD(k))
	if err != nil {
		return secret.Bytes{}, fmt.Errorf("decrypt the key for ID tokens: %w", err)
	}
	defer clear(der)
	pair, err := x509.ParsePKCS1PrivateKey(der)
	if err != nil {
		return secret.Bytes{}, err
	}
	key := jose.SigningKey{Algorithm: jose.RS256, Key: jose.JSONWebKey{Key: pair, KeyID: k.ID}}
	signer, err := jose.NewSigner(key, new(jose.SignerOptions).WithType("JWT"))
	if err != nil {
		return secret.Bytes{}, err
	}
	payload, err := json.Marshal(c)
	if err != nil {
		return secret.Bytes{}, err
	}
	signed, err := signer.Sign(payload)
	if err != nil {
		return secret.Bytes{}, err
	}
	token, err := signed.CompactSerialize()
	return secret.New([]byte(token)), err
}

// Documents returns the discovery document (OpenID Connect Discovery 1.0, section 3) and the JWKS
// (RFC 7517, section 5). The discovery document omits the authorization endpoint, because Hizo has
// none.
func Documents(p fsm.IDProvider) (discovery, jwks []byte, err error) {
	var set jose.JSONWebKeySet
	for _, k := range p.Keys {
		public, err := x509.ParsePKCS1PublicKey(k.Public)
		if err != nil {
			return nil, nil, err
		}
		set.Keys = append(set.Keys, jose.JSONWebKey{
			Key: public, KeyID: k.ID, Algorithm: string(jose.RS256), Use: "sig",
		})
	}
	if jwks, err = json.MarshalIndent(set, "", "  "); err != nil {
		return nil, nil, err
	}
	discovery, err = json.MarshalIndent(map[string]any{
		"issuer":                                p.URL,
		"jwks_uri":                              p.URL + "/jwks.json",
		"response_types_supported":              []string{"id_token"},
		"subject_types_supported":               []string{"public"},
		"id_token_signing_alg_values_supported": []string{string(jose.RS256)},
		"claims_supported": []string{
			"iss", "sub", "aud", "iat", "exp", "jti", "vault", "pipeline", "principal",
		},
	}, "", "  ")
	return discovery, jwks, err
}
