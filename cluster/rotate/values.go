package rotate

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
)

// stepDryRun is the step name used for a dry run. Unlike real steps, a dry run does not belong to a
// rotation in progress or to a leadership term.
const stepDryRun = "dry-run"

// releaseValues decrypts the secret values that a rotation step needs, and commits one audit record
// for each. The returned wipe function zeroes the values.
func (t *runner) releaseValues(
	ctx context.Context, r *fsm.Rotation, step string,
) (a target.Attempt, wipe func(), err error) {
	cl, _ := t.Store().Cluster()
	a = target.Attempt{
		ID: r.Attempt.ID, Cluster: cl.ID, Vault: r.Vault, Path: r.Path, Config: r.Options.Map(), Reset: r.Reset,
	}
	body := fsm.RotationUse{Vault: r.Vault, Path: r.Path}
	var into []*target.Value
	want := func(v *target.Value, ref fsm.Ref) { body.Refs, into = append(body.Refs, ref), append(into, v) }
	if admin := a.Config[target.OptionAdmin]; admin != "" {
		vault, path, _ := strings.Cut(admin, "/")
		want(&a.Admin, fsm.Ref{Vault: vault, Path: path})
	}
	if r.Attempt.Old != 0 {
		want(&a.Old, fsm.Ref{Vault: r.Vault, Path: r.Path, Version: r.Attempt.Old})
	}
	if r.Attempt.Version != 0 {
		want(&a.New, fsm.Ref{Vault: r.Vault, Path: r.Path, Version: r.Attempt.Version})
	}
	if len(into) == 0 {
		return a, func() {}, nil
	}
	if r.Attempt.State != fsm.RotationIdle {
		body.ID = r.Attempt.ID
	}
	var audits []fsm.Audit
	for _, ref := range body.Refs {
		audits = append(audits, fsm.Audit{
			Action: ActionUse, Resource: ref.Vault + "/" + ref.Path, Decision: fsm.Allowed,
			Detail: fmt.Sprintf("%s at %s, for %s/%s", step, r.Target, r.Vault, r.Path),
		})
	}
	var release fsm.Body = &body
	if step == stepDryRun {
		release = &fsm.ReadVersions{Refs: body.Refs}
	}
	values, err := t.Release(ctx, release, audits...)
	if isValueMissing(err) {
		err = &failure{
			message:   "a value that it needs is missing, deleted or destroyed: the current version of the secret, or the admin secret",
			permanent: r.Attempt.State == fsm.RotationIdle,
		}
	}
	if err != nil {
		return a, nil, err
	}
	for i, v := range values {
		*into[i] = v.Value
	}
	return a, func() { cluster.WipeReleased(values) }, nil
}

// releaseCurrent commits an audit record and decrypts the current value of a secret, whose name has
// the form VAULT/PATH. It returns nil if the secret has no current value. The caller must wipe the
// result.
func (t *runner) releaseCurrent(ctx context.Context, secret, why string) (target.Value, error) {
	vault, path, _ := strings.Cut(secret, "/")
	values, err := t.Release(ctx, &fsm.ReadVersions{Refs: []fsm.Ref{{Vault: vault, Path: path}}},
		fsm.Audit{Action: ActionUse, Resource: secret, Decision: fsm.Allowed, Detail: why})
	switch {
	case isValueMissing(err):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return values[0].Value, nil
}

// isValueMissing reports whether a read failed because a value is missing, deleted or destroyed.
func isValueMissing(err error) bool {
	e, ok := errors.AsType[*cluster.CodeError](err)
	return ok && (e.Code == fsm.CodeNotFound || e.Code == fsm.CodeDeleted || e.Code == fsm.CodeDestroyed)
}

// maxValue is the maximum size in bytes of a value from a target. It equals the API's default limit
// for one version.
const maxValue = 512 << 10

// copyStagedValue validates and copies a new secret value that a target has generated. The new
// value's fields may share memory with the old value, so without a copy, wiping the old value would
// destroy them.
func copyStagedValue(kind string, made target.Value) (target.Value, error) {
	value := make(target.Value, len(made))
	size := 0
	for field, b := range made {
		size += len(field) + b.Len()
		value[field] = b.Clone()
	}
	if len(value) == 0 || size > maxValue {
		envelope.WipeValue(value)
		return nil, &target.Error{
			Kind: kind, Step: "stage",
			Message: fmt.Sprintf("the new value has %d fields and %d bytes; at least one field and at most %d bytes are possible", len(value), size, maxValue),
			Err:     target.ErrPermanent,
		}
	}
	return value, nil
}

// record commits one state machine command for a rotation, with the given audit action and detail.
func (t *runner) record(ctx context.Context, r *fsm.Rotation, action, detail string, body fsm.Body) error {
	_, err := t.Propose(ctx, body, fsm.Audit{
		Action: action, Resource: r.Vault + "/" + r.Path, Decision: fsm.Allowed, Detail: detail,
	})
	code, ok := errors.AsType[*cluster.CodeError](err)
	switch {
	case ok && code.Code == fsm.CodeLimit:
		return errFull()
	case ok && code.Code == fsm.CodeKeyExhausted:
		return &failure{
			permanent: true,
			message:   "the vault's key has wrapped as many data keys as is safe: rotate the vault's key",
		}
	}
	return err
}

func errFull() error {
	return &failure{
		permanent: true,
		message:   "the secret has as many versions as are kept, all but one of attempts that were abandoned: fix the target, then put a version manually",
	}
}

// isSuperseded reports whether err means that the rotation changed while the step was running. The
// caller must then read the rotation again.
func isSuperseded(err error) bool {
	e, ok := errors.AsType[*cluster.CodeError](err)
	return ok && e.Code == fsm.CodeSuperseded
}
