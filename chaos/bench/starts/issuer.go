package starts

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"fmt"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/google/uuid"
)

const (
	issuerURL = "https://kubernetes.example"
	audience  = "bench"
	// pods is the number of distinct JWTs per workload. Jobs reuse JWTs, because signing one per
	// job is too slow. Reuse does not skew the results, since none of the measured systems caches
	// JWT verification.
	pods = 32
)

// issuer signs service account tokens as a Kubernetes API server does.
type issuer struct {
	key    jose.JSONWebKey
	signer jose.Signer
	signed map[string][]string // JWTs by service account
}

func newIssuer() (*issuer, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	i := &issuer{
		key: jose.JSONWebKey{Key: key, KeyID: "bench", Algorithm: "RS256", Use: "sig"}, signed: map[string][]string{},
	}
	i.signer, err = jose.NewSigner(jose.SigningKey{Algorithm: jose.RS256, Key: i.key}, nil)
	return i, err
}

// tokens returns the JWTs of the pods of one service account.
func (i *issuer) tokens(account string) ([]string, error) {
	named := func(name string) object { return object{"name": name, "uid": uuid.NewString()} }
	for pod := len(i.signed[account]); pod < pods; pod++ {
		now := time.Now()
		claims, err := json.Marshal(object{
			"iss": issuerURL, "aud": []string{audience}, "sub": "system:serviceaccount:ml:" + account,
			"iat": now.Unix(), "nbf": now.Unix(), "exp": now.Add(12 * time.Hour).Unix(), "jti": uuid.NewString(),
			"kubernetes.io": object{
				"namespace": "ml", "serviceaccount": named(account),
				"node": named(fmt.Sprint("gpu-", pod)), "pod": named(fmt.Sprint("sweep-", pod)),
			},
		})
		if err != nil {
			return nil, err
		}
		signature, err := i.signer.Sign(claims)
		if err != nil {
			return nil, err
		}
		token, err := signature.CompactSerialize()
		if err != nil {
			return nil, err
		}
		i.signed[account] = append(i.signed[account], token)
	}
	return i.signed[account], nil
}
