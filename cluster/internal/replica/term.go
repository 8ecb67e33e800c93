package replica

import (
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Leader is what a Term needs of the node that leads; *Node is one.
type Leader interface {
	ID() string
	Store() *fsm.Store
	Keyring() (*keyring.Keyring, error)
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// Term is the tool kit for work that a leader does by itself: rotations, leases, backups, the renewal of keys. Its records
// carry the node's name, and the number of the term: Apply refuses them in any other term. The end of a context alone would not
// stop a leader whose process was suspended for a while.
//
// Values leave the cluster by two functions only: Release here, and package api/gate.
type Term struct {
	leader Leader
	number uint64
	clock  func() time.Time
}

// NewTerm makes the tools for a term. Number 0 is for the work of a request, whose records are valid in any term.
func NewTerm(leader Leader, number uint64, clock func() time.Time) *Term {
	return &Term{leader: leader, number: number, clock: clock}
}

// Number returns the Raft term, or 0 if the records are valid in any term.
func (t *Term) Number() uint64 { return t.number }

// ID returns the id of the node that leads.
func (t *Term) ID() string { return t.leader.ID() }

// Store returns the replicated state.
func (t *Term) Store() *fsm.Store { return t.leader.Store() }

// Keyring returns the keys, or ErrSealed.
func (t *Term) Keyring() (*keyring.Keyring, error) { return t.leader.Keyring() }

// Now returns the cluster time that the next log entry would have.
func (t *Term) Now() time.Time { return nextTime(t.Store(), t.clock) }

func nextTime(store *fsm.Store, clock func() time.Time) time.Time {
	return time.UnixMilli(max(store.Time(), clock().UnixMilli()))
}

// Propose commits a record. Each of audits becomes an audit record. The error is that of Node.Propose, or a *CodeError if Apply
// refused.
func (t *Term) Propose(ctx context.Context, body fsm.Body, audits ...fsm.Audit) (fsm.Result, error) {
	return t.ProposeOn(ctx, nil, body, audits...)
}

// ProposeOn is like Propose, for a decision that depends on objects of the state. If one of them has changed since, Apply
// refuses the record with fsm.CodeSuperseded.
func (t *Term) ProposeOn(ctx context.Context, reads []fsm.Read, body fsm.Body, audits ...fsm.Audit) (fsm.Result, error) {
	cmd := NodeCommand(t.ID(), body, audits...)
	cmd.Term, cmd.Reads = t.number, reads
	result, err := t.leader.Propose(ctx, cmd)
	if err != nil {
		return result, err
	}
	return result, ResultError(result)
}

// Released is a secret value that was read for the leader's own work, with an audit record.
type Released struct {
	Ref   fsm.Ref // with the version that was released
	Value map[string]secret.Bytes
}

// Release gets secret values for the leader's own use, such as the credential for a server. body names them, and there is one
// audit for each. They are decrypted only after the record has committed. The caller wipes them.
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
		bind := envelope.Bind{Cluster: keys.Cluster(), Vault: d.Ref.Vault, Path: d.Ref.Path, Version: uint64(d.Ref.Version)}
		value, err := envelope.OpenValue(keys, bind, envelope.Sealed(d.Data))
		if err != nil {
			WipeReleased(out)
			return nil, err
		}
		out = append(out, Released{d.Ref, value})
	}
	return out, nil
}

// WipeReleased clears values.
func WipeReleased(list []Released) {
	for _, r := range list {
		envelope.WipeValue(r.Value)
	}
}

// VerifyMAC checks the MAC of a record of the state. If the error is keyring.ErrMAC, somebody changed the record outside the
// cluster, on a disk: it must not decide where values are sent or whose access ends.
func (t *Term) VerifyMAC(record fsm.MACed, mac []byte) error {
	keys, err := t.Keyring()
	if err != nil {
		return err
	}
	cl, _ := t.Store().Cluster()
	return VerifyMAC(keys, cl, record, mac)
}

// NodeCommand is a record that a node makes by itself.
func NodeCommand(node string, body fsm.Body, audits ...fsm.Audit) fsm.Command {
	return fsm.Command{Principal: "node/" + node, Audits: audits, Body: body}
}
