package inject

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

func idTokenInfo(audience string) []byte { return []byte("hizo/inject/id-token/v1/" + audience) }

// SealIDToken encrypts an ID token to executionKey with HPKE (RFC 9180), and binds the ciphertext
// to the audience. Encryption adds hybrid.Overhead bytes. The key must be an MLKEM768-X25519 public
// key of hybrid.PublicSize bytes; otherwise the error is hybrid.ErrPublicKey.
func SealIDToken(executionKey []byte, audience string, token secret.Bytes) ([]byte, error) {
	return hybrid.Seal(executionKey, idTokenInfo(audience), token.Reveal())
}

// FetchIDToken returns a new ID token for the caller's pipeline, and the token's lifetime. The
// execution argument names the run in the audit log.
func FetchIDToken(
	ctx context.Context, from hizov1.IDTokenServiceClient, audience, execution string,
) (secret.Bytes, time.Duration, error) {
	key, err := hybrid.NewKey()
	if err != nil {
		return secret.Bytes{}, 0, err
	}
	out, err := from.IssueIDToken(ctx, &hizov1.IssueIDTokenRequest{
		Audience: audience, ExecutionKey: key.Public(), Execution: execution,
	})
	if err != nil {
		return secret.Bytes{}, 0, err
	}
	token, err := key.Open(out.GetSealed(), idTokenInfo(audience))
	return token, time.Duration(out.GetTtlSeconds()) * time.Second, err
}
