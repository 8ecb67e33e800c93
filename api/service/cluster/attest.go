package cluster

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Attest asks a member to prove that its keys are held in a TPM. The audit record names the key and
// the TPM. It also names the TPM vendor's certificate, because the caller chooses which vendors to
// trust.
func (s *Service) Attest(ctx context.Context, req *hizov1.AttestRequest) (*hizov1.AttestResponse, error) {
	if _, err := name.Node(req.GetNode()); err != nil {
		return nil, err
	}
	var out *hizov1.AttestResponse
	call := &gate.Call{Subjects: []gate.Subject{onNode(policy.ClusterAttest, req.GetNode())}}
	call.Prepare = func(*gate.Attempt) error {
		call.Detail = "" // the call may be retried, so clear the audit detail of any earlier attempt
		return nil
	}
	call.Body = func(a *gate.Attempt) (_ fsm.Body, err error) {
		if out, err = s.verifyAttestation(ctx, a, req); err == nil {
			call.Detail = fmt.Sprintf("key=%s tpm=%s issuer=%s", out.KeyFingerprint, out.EndorsementKey,
				out.IssuerFingerprint)
		}
		return nil, err
	}
	if _, err := s.gate.Do(ctx, call); err != nil {
		return nil, err
	}
	return out, nil
}

func (s *Service) verifyAttestation(
	ctx context.Context, a *gate.Attempt, req *hizov1.AttestRequest,
) (*hizov1.AttestResponse, error) {
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(req.GetRootsPem()) {
		return nil, apierror.Invalid("roots_pem",
			"send the certificates of the TPM vendors that you trust, in PEM: `openssl x509 -inform der -in FILE` converts one")
	}
	m, ok := a.Store.Member(req.GetNode())
	if !ok {
		return nil, apierror.NotFound("node %s not found: start it with its join token first",
			req.GetNode())
	}
	result, err := s.node.Membership().Attest(ctx, m, roots)
	if err != nil {
		return nil, apierror.Conflict(
			"%s has not proven that its keys live in a TPM: %v. docs/operate/tpm.md says what to do", m.ID, err)
	}
	issuer := sha256.Sum256(result.Issuer.Raw)
	return &hizov1.AttestResponse{
		KeyFingerprint: keyFingerprint(m.Key), Manufacturer: result.Manufacturer, Model: result.Model,
		Version:        result.Version,
		EndorsementKey: hex.EncodeToString(result.EndorsementKey[:]),
		Issuer:         result.Issuer.Subject.String(), IssuerFingerprint: hex.EncodeToString(issuer[:]),
		Verifier: s.node.ID(),
	}, nil
}
