package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// Leader is the part of the leading node that a Term uses. *cluster.Node implements it.
type Leader interface {
	ID() string
	Store() *fsm.Store
	Keyring() (*keyring.Keyring, error)
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Term lets a background task on the leader commit records and read secrets. Each record carries
// the Raft term as a fencing token, and the state machine rejects the record in any other term.
// This stops a deposed leader that has not noticed yet that its term is over.
//
// Term.Release and package api/gate are the only ways to read secret values out of the cluster.
type Term struct {
	leader Leader
	number uint64
	clock  func() time.Time
}

// NewTerm returns a Term that commits records through the given leader. The `number` argument is
// the Raft term in which the records are valid, or 0 for any term.
func NewTerm(leader Leader, number uint64, clock func() time.Time) *Term {
	return &Term{leader: leader, number: number, clock: clock}
}

// Number returns the Raft term, or 0 if the records are valid in any term.
func (t *Term) Number() uint64 { return t.number }

// ID returns the leader's node ID.
func (t *Term) ID() string { return t.leader.ID() }

// Store returns the replicated state.
func (t *Term) Store() *fsm.Store { return t.leader.Store() }

// Keyring returns the cluster's keyring, or ErrSealed if this node is sealed.
func (t *Term) Keyring() (*keyring.Keyring, error) { return t.leader.Keyring() }

// Now returns the cluster time that the next log entry would have.
func (t *Term) Now() time.Time { return nextTime(t.Store(), t.clock) }

func nextTime(store *fsm.Store, clock func() time.Time) time.Time {
	return time.UnixMilli(max(store.Time(), clock().UnixMilli()))
}

// Propose commits a record together with the given audit records. It returns the errors of
// Node.Propose, or *CodeError if the state machine rejected the record.
func (t *Term) Propose(ctx context.Context, body fsm.Body, audits ...fsm.Audit) (fsm.Result, error) {
	return t.ProposeOn(ctx, nil, body, audits...)
}

// ProposeOn is like Propose, but conditional on the object versions in the reads argument. If one
// of those objects has changed, the state machine rejects the record with fsm.CodeSuperseded.
func (t *Term) ProposeOn(
	ctx context.Context, reads []fsm.Read, body fsm.Body, audits ...fsm.Audit,
) (fsm.Result, error) {
	cmd := NodeCommand(t.ID(), body, audits...)
	cmd.Term, cmd.Reads = t.number, reads
	result, err := t.leader.Propose(ctx, cmd)
	if err != nil {
		return result, err
	}
	return result, ResultError(result)
}

// Released is a decrypted secret value that a background task on the leader has read with
// Term.Release. The read has been audited.
type Released struct {
	Ref   fsm.Ref // reference to the secret, including the version that was read
	Value map[string]secret.Bytes
}

// Release reads secret values, such as a database credential, for a background task on the leader.
// The `body` argument names the values, and `audits` must have one record per value. The values are
// decrypted only after the audit records have committed. The caller must wipe the values.
func (t *Term) Release(ctx context.Context, body fsm.Body, audits ...fsm.Audit) ([]Released, error) {
	result, err := t.Propose(ctx, body, audits...)
	if err != nil {
		return nil, err
	}
	data, ok := result.Value.([]fsm.VersionData)
	if !ok || len(data) != len(audits) {
		return nil, fmt.Errorf("the release of %d values gave %T", len(audits), result.Value)
	}
	keys, err := t.Keyring()
	if err != nil {
		return nil, err
	}
	out := make([]Released, 0, len(data))
	for _, d := range data {
		bind := envelope.Bind{
			Cluster: keys.Cluster(), Vault: d.Ref.Vault, Path: d.Ref.Path, Version: uint64(d.Ref.Version),
		}
		value, err := envelope.OpenValue(keys, bind, envelope.Sealed(d.Data))
		if err != nil {
			WipeReleased(out)
			return nil, err
		}
		out = append(out, Released{d.Ref, value})
	}
	return out, nil
}

// WipeReleased overwrites the decrypted secret values in list with zeros.
func WipeReleased(list []Released) {
	for _, r := range list {
		envelope.WipeValue(r.Value)
	}
}

// VerifyMAC verifies the MAC of a stored record. It returns keyring.ErrMAC if the record was
// tampered with on disk, and the caller must then not act on the record. If the Leader is a
// *cluster.Node, the finding appears in its health report.
func (t *Term) VerifyMAC(record fsm.MACed, mac []byte) error {
	keys, err := t.Keyring()
	if err != nil {
		return err
	}
	cl, _ := t.Store().Cluster()
	err = VerifyMAC(keys, cl, record, mac)
	if node, ok := t.leader.(interface{ ReportForged() }); ok && errors.Is(err, keyring.ErrMAC) {
		node.ReportForged()
	}
	return err
}

// Allowlist returns the destinations outside the cluster that may be contacted on behalf of a
// vault. Only delegated vaults are restricted. If Allowlist returns an error, the returned list
// allows nothing.
func (t *Term) Allowlist(vault string) (outbound.Allowlist, error) {
	d, delegated := t.Store().Delegation(vault)
	if !delegated {
		return outbound.Allowlist{Unrestricted: true}, nil
	}
	d.Vault = vault // a delegation that was copied from another key must fail
	if err := t.VerifyMAC(d, d.MAC); err != nil {
		return outbound.Allowlist{Vault: vault}, fmt.Errorf("delegation of vault %s: %w", vault, err)
	}
	return outbound.Allowlist{Vault: vault, Entries: d.Allow}, nil
}

// NodeCommand returns a command whose principal is the node itself.
func NodeCommand(node string, body fsm.Body, audits ...fsm.Audit) fsm.Command {
	return fsm.Command{Principal: "node/" + node, Audits: audits, Body: body}
}
