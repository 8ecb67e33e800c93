package tpm

import (
	"context"
	"slices"

	"github.com/hizo/hizo/crypto/seal/attest"
)

var _ attest.Prover = (*Seal)(nil)

// Certify implements attest.Prover. Attestation calls have their own queue for the TPM, so they
// can't starve signing and wrapping. Certify returns the errors of attest.Certify and those
// documented on the Seal type.
func (s *Seal) Certify(ctx context.Context, nonce []byte) (attest.Evidence, error) {
	nonce = slices.Clone(nonce) // copy, because the TPM operation may outlive this call
	return call(ctx, s, s.proving, func(c *conn) (attest.Evidence, error) {
		return attest.Certify(c, c.authorize(c.state.Identity), c.authorize(c.state.Wrapping), nonce)
	})
}

// Activate implements attest.Prover. It returns the errors of attest.Activate and those documented
// on the Seal type.
func (s *Seal) Activate(ctx context.Context, credential attest.Credential) ([]byte, error) {
	credential = attest.Credential{Blob: slices.Clone(credential.Blob), Seed: slices.Clone(credential.Seed)}
	return call(ctx, s, s.proving, func(c *conn) ([]byte, error) { return attest.Activate(c, credential) })
}
