package membership

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/seal/attest"
	"github.com/hizo/hizo/fsm"
)

// attestTimeout is the timeout of a TPM attestation. It is long because the TPM may have to derive
// an RSA key.
const attestTimeout = time.Minute

// Attest verifies that a member's keys are held by a TPM whose certificate chains to one of the
// given root CAs. The member does not have to be approved yet. Attest returns the errors of
// attest.Verify.
func (mm *Manager) Attest(ctx context.Context, m fsm.Member, roots *x509.CertPool) (attest.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, attestTimeout)
	defer cancel()
	public, _, err := identity.Parse(m.Key)
	if err != nil {
		return attest.Result{}, err
	}
	prover, err := mm.Prover(m.ID)
	if err != nil {
		return attest.Result{}, err
	}
	return attest.Verify(ctx, prover, attest.Expected{Identity: public, Roots: roots, Now: mm.cfg.Clock()})
}

// Prover returns an attest.Prover for the TPM of the given member, which may be this node.
func (mm *Manager) Prover(id string) (attest.Prover, error) {
	if id != mm.cfg.ID {
		return peerProver{mm.peers.Client(id)}, nil
	}
	if p, ok := mm.cfg.Seal.(attest.Prover); ok {
		return p, nil
	}
	return nil, fmt.Errorf("its seal is of the type %s, not tpm", mm.cfg.Seal.Kind())
}

// peerProver is an attest.Prover that calls the TPM of another member.
type peerProver struct{ peer peerpb.PeersClient }

func (p peerProver) Certify(ctx context.Context, nonce []byte) (attest.Evidence, error) {
	reply, err := p.peer.Certify(ctx, &peerpb.CertifyRequest{Nonce: nonce})
	key := func(k *peerpb.CertifiedKey) attest.CertifiedKey {
		return attest.CertifiedKey{Public: k.GetPublic(), Statement: k.GetStatement(), Signature: k.GetSignature()}
	}
	return attest.Evidence{
		Certificate: reply.GetCertificate(), AttestationKey: reply.GetAttestationKey(),
		Identity: key(reply.GetIdentity()), Wrapping: key(reply.GetWrapping()),
	}, proverError(err)
}

func (p peerProver) Activate(ctx context.Context, c attest.Credential) ([]byte, error) {
	reply, err := p.peer.Activate(ctx, &peerpb.ActivateRequest{Blob: c.Blob, Seed: c.Seed})
	return reply.GetSecret(), proverError(err)
}

// proverError converts the error of an attestation RPC. It quotes and truncates the remote node's
// message, because that node is not trusted yet and the text is printed on a user's terminal.
func proverError(err error) error {
	switch status.Code(err) {
	case codes.OK:
		return nil
	case codes.Unimplemented:
		return errors.New("its hizod is too old to give a proof; upgrade it")
	}
	return fmt.Errorf("the call to the node ended with %.300q", status.Convert(err).Message())
}
