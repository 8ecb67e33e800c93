package gate

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// sealPrivate encrypts the private part of one record.
func (v View) sealPrivate(
	bind []byte, addr netip.Addr, reason string, request [16]byte, claims []byte,
) ([]byte, error) {
	var buf [256]byte
	return envelope.SealAudit(v.Keys, v.Cluster.AuditGeneration, bind,
		envelope.AppendPrivatePart(buf[:0], addr, reason, request, claims))
}

// OpenPrivate decrypts the private part of a record. A record without one gives the zero value.
func OpenPrivate(keys *keyring.Keyring, rec fsm.AuditRecord) (envelope.PrivatePart, error) {
	if len(rec.Private) == 0 {
		return envelope.PrivatePart{}, nil
	}
	action := rec.Action
	switch action { // Apply gives these records another action, for offline verifiers
	case fsm.ActionApprove:
		action = string(policy.ClusterApprove)
	case fsm.ActionRemove:
		action = string(policy.ClusterRemove)
	}
	b, err := envelope.OpenAudit(keys, envelope.AuditBind(rec.Principal, action, rec.Resource), rec.Private)
	if err != nil {
		return envelope.PrivatePart{}, err
	}
	return envelope.DecodePrivatePart(b)
}

// ReadPrivate decrypts the private part of a record. A long-running call may outlive its keyring,
// which is closed when the root key is rotated.
func (res *Result) ReadPrivate(rec fsm.AuditRecord) (envelope.PrivatePart, error) {
	part, err := OpenPrivate(res.Keys, rec)
	if errors.Is(err, keyring.ErrClosed) {
		if now, known := res.gate.leaderView(); known == nil {
			return OpenPrivate(now.Keys, rec)
		}
	}
	return part, err
}

// buildAudits makes the records of an allowed call, one for each subject.
func (g *Gate) buildAudits(c *Call, a *Attempt, verdicts []*verdict) ([]fsm.Audit, error) {
	claims := a.Caller.private
	if a.origin.http {
		claims = a.Caller.privateHTTP
	}
	reason, request := c.Reason, a.RequestID
	if a.signed != nil {
		reason, request = a.signed.reason, a.signed.id
	}
	audits := make([]fsm.Audit, len(verdicts))
	for i, v := range verdicts {
		audits[i] = v.audit
		if c.Detail != "" {
			audits[i].Detail = strings.TrimLeft(audits[i].Detail+" "+c.Detail, " ")
		}
		audits[i].Detail = a.withPipeline(audits[i].Detail)
		audits[i].Generation = a.Cluster.AuditGeneration
		claims := claims
		if a.signed != nil && i == 0 { // the others have the same request id
			claims = a.signed.claims
		}
		var err error
		if audits[i].Private, err = a.sealPrivate(v.bind, a.origin.addr, reason, request, claims); err != nil {
			return nil, err
		}
	}
	return audits, nil
}

// buildDenials makes the records of a denied call, one for each subject, because the caller has
// attempted each of them. A subject that would have been allowed alone is recorded as failed.
func (g *Gate) buildDenials(c *Call, a *Attempt, verdicts []*verdict, why *verdict) ([]fsm.Audit, error) {
	audits, err := g.buildAudits(c, a, verdicts)
	if err != nil {
		return nil, err
	}
	for i, v := range verdicts {
		switch {
		case !v.decision.Allowed:
			audits[i].Decision = fsm.Denied
		case why.set == nil && (why.subject == 0 || why.subject == i+1): // the policies allowed it, and another rule did not
			audits[i].Decision, audits[i].Policies = fsm.Denied, nil
			audits[i].Detail = appendReason(audits[i].Detail, why.missing)
		default:
			audits[i].Decision = fsm.Failed
			audits[i].Detail = appendReason(audits[i].Detail, DeniedTogether)
		}
	}
	return audits, nil
}

// DeniedTogether ends the detail of a subject that would have been allowed alone. The log stores
// it.
const DeniedTogether = "refused together with another reference"

// appendReason adds to a detail why the call did not succeed.
func appendReason(detail, why string) string {
	if detail == "" {
		return why
	}
	return detail + ": " + why
}

// fingerprint recognizes a mutation. The same request id with another fingerprint is an error. The
// log stores it, so the name of the method ("SecretService/Put") is part of the stored format.
func fingerprint(ctx context.Context, v View, request proto.Message) ([]byte, error) {
	full, ok := grpc.Method(ctx)
	method, ours := strings.CutPrefix(full, "/hizo.v1.")
	if !ok || !ours || hizov1.Repeatable(full) {
		return nil, fmt.Errorf("%q changes something: its .proto file must not declare an idempotency_level", full)
	}
	body, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
	if err != nil {
		return nil, err
	}
	defer clear(body) // may hold a value
	return v.Keys.Fingerprint(v.Generation(keyring.Fingerprint), "hizo/request/v1/"+method, body)
}
