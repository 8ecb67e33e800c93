package sink

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// enactIfDue applies a confirmed change to a sink or to the audit retention period, once the
// change's mandatory delay has passed. The MAC of the new setting is computed only at that point.
// An attacker who edits the disk therefore cannot activate the setting early.
func enactIfDue(ctx context.Context, t *cluster.Term, c fsm.SinkChange) error {
	if !c.Confirmed() || t.Store().Time() < c.Confirmation.Due {
		return nil
	}
	if err := errors.Join(t.VerifyMAC(c, c.MAC), t.VerifyMAC(c.Confirmation, c.Confirmation.MAC)); err != nil {
		return err
	}
	keys, err := t.Keyring()
	if err != nil {
		return err
	}
	cl, _ := t.Store().Cluster()
	mac, err := keys.MAC(cl.MACGeneration, c.Result().MACDomain(), c.Result().MACBody())
	if err != nil {
		return err
	}
	_, err = t.Propose(ctx, &fsm.SinkEnact{ID: c.ID, MAC: mac}, fsm.Audit{
		Action: ActionEnact, Resource: Resource(c), Decision: fsm.Allowed,
		Detail: fmt.Sprintf("%s; proposed by %s, confirmed by %s", Describe(c), c.By, c.Confirmation.By),
	})
	return err
}

// Resource returns the audit resource of a change: "sink/NAME" or "retention".
func Resource(c fsm.SinkChange) string {
	if c.OfRetention() {
		return fsm.ObjRetention
	}
	return fsm.ObjSink(c.Sink.Name)
}

// Describe formats a change for its audit records.
func Describe(c fsm.SinkChange) string {
	switch head := "change " + c.ID + ": "; {
	case c.Delete:
		return head + "delete"
	case !c.OfRetention():
		return head + DescribeSink(c.Sink)
	case c.Keep == 0:
		return head + "keep=forever"
	default:
		return head + "keep=" + (time.Duration(c.Keep) * time.Millisecond).String()
	}
}

// DescribeSink formats a sink's settings for audit records. A long option is truncated and followed
// by its hash.
func DescribeSink(s fsm.Sink) string {
	var b strings.Builder
	fmt.Fprintf(&b, "kind=%s from=%d", s.Kind, s.From)
	if s.Private {
		b.WriteString(" private")
	}
	if s.Archive {
		b.WriteString(" archive")
	}
	if s.LockFor > 0 {
		fmt.Fprintf(&b, " lock-for=%s", time.Duration(s.LockFor)*time.Millisecond)
	}
	for _, o := range s.Options {
		fmt.Fprintf(&b, " %s=%.300q", o.Name, o.Value)
		if len(o.Value) > 300 {
			fmt.Fprintf(&b, "(sha256 %x)", sha256.Sum256([]byte(o.Value)))
		}
	}
	return b.String()
}

// credentialBind returns the AEAD associated data that binds a credential to its sink. Credentials
// and audit records are encrypted with the same key, but a credential cannot be decrypted as an
// audit record: this associated data has two fields, and that of an audit record has three.
func credentialBind(s fsm.Sink) []byte {
	return aad.AppendBytes(aad.AppendString(nil, "hizo/sink/credential/v1/"+s.Name), s.ID[:])
}

// SealCredential encrypts a credential for Sink.Credential, with the given generation of the audit
// key.
func SealCredential(keys *keyring.Keyring, generation uint32, s fsm.Sink, credential secret.Bytes) ([]byte, error) {
	if len(credential.Reveal()) == 0 {
		return nil, nil
	}
	return envelope.SealAudit(keys, generation, credentialBind(s), credential.Reveal())
}

// OpenCredential verifies a sink's MAC, commits an audit record, and then decrypts the sink's
// credential. The caller must wipe the returned credential.
func OpenCredential(ctx context.Context, t *cluster.Term, s fsm.Sink) (none secret.Bytes, err error) {
	if err := t.VerifyMAC(s, s.MAC); err != nil || len(s.Credential) == 0 {
		return none, err
	}
	if _, err := t.Propose(ctx, nil, fsm.Audit{
		Action: ActionOpen, Resource: fsm.ObjSink(s.Name), Decision: fsm.Allowed,
	}); err != nil {
		return none, err
	}
	keys, err := t.Keyring()
	if err != nil {
		return none, err
	}
	plain, err := envelope.OpenAudit(keys, credentialBind(s), s.Credential)
	return secret.New(plain), err
}
