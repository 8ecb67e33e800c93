package cluster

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

// attestWithin bounds a proof. A chip may have to derive an RSA key for it.
const attestWithin = time.Minute

// Attest has a member prove that its keys live in a TPM whose certificate one of roots has issued. The member need not be
// approved. Errors are those of attest.Verify.
func (r *MembershipManager) Attest(ctx context.Context, m fsm.Member, roots *x509.CertPool) (attest.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, attestWithin)
	defer cancel()
	public, _, err := identity.Parse(m.Key)
	if err != nil {
		return attest.Result{}, err
	}
	prover, err := r.prover(m.ID)
	if err != nil {
		return attest.Result{}, err
	}
	return attest.Verify(ctx, prover, attest.Expected{Identity: public, Roots: roots, Now: r.cfg.Clock()})
}

// prover returns the TPM of a member, which may be this node.
func (r *MembershipManager) prover(id string) (attest.Prover, error) {
	if id != r.cfg.ID {
		return peerProver{r.peers.of(id)}, nil
	}
	if p, ok := r.cfg.Seal.(attest.Prover); ok {
		return p, nil
	}
	return nil, fmt.Errorf("its seal is of the type %s, not tpm", r.cfg.Seal.Kind())
}

// peerProver is the TPM of another member.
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

// proverError quotes the other node's words: nobody trusts that node yet, and the text goes to a person's terminal.
func proverError(err error) error {
	switch status.Code(err) {
	case codes.OK:
		return nil
	case codes.Unimplemented:
		return errors.New("its hizod is too old to give a proof; upgrade it")
	}
	return fmt.Errorf("the call to the node ended with %.300q", status.Convert(err).Message())
}

// prover returns this node's TPM, if the caller may give it work.
func (s *peerServer) prover(ctx context.Context) (attest.Prover, error) {
	if _, err := s.worker(ctx); err != nil {
		return nil, err
	}
	return s.n.roster.prover(s.n.cfg.ID)
}

func (s *peerServer) Certify(ctx context.Context, req *peerpb.CertifyRequest) (*peerpb.CertifyReply, error) {
	p, err := s.prover(ctx)
	if err != nil {
		return nil, err
	}
	e, err := p.Certify(ctx, req.GetNonce())
	key := func(k attest.CertifiedKey) *peerpb.CertifiedKey {
		return &peerpb.CertifiedKey{Public: k.Public, Statement: k.Statement, Signature: k.Signature}
	}
	return &peerpb.CertifyReply{Certificate: e.Certificate, AttestationKey: e.AttestationKey, Identity: key(e.Identity), Wrapping: key(e.Wrapping)}, err
}

func (s *peerServer) Activate(ctx context.Context, req *peerpb.ActivateRequest) (*peerpb.ActivateReply, error) {
	p, err := s.prover(ctx)
	if err != nil {
		return nil, err
	}
	secret, err := p.Activate(ctx, attest.Credential{Blob: req.GetBlob(), Seed: req.GetSeed()})
	return &peerpb.ActivateReply{Secret: secret}, err
}
