package target

import (
	"context"
	"errors"
)

// This file has helpers for the webhook and command targets. Both targets delegate their changes to
// user-supplied code, whose only read-only operation is "verify".

// VerifyCurrent asks the target's webhook or program whether the secret's current value is valid.
// It skips the check and returns nil if the secret does not have the given field yet, or if the
// user ran `hizo rotation run --reset`.
func VerifyCurrent(ctx context.Context, to Target, a Attempt, field string) error {
	if a.Reset || a.Old[field].Len() == 0 {
		return nil
	}
	a.New = a.Old
	err := to.Verify(ctx, a)
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return err
	}
	message := "the current value could not be verified: " + e.Message
	if errors.Is(err, ErrPermanent) {
		message += "; `hizo rotation run --reset` sets a new value without this proof"
	}
	return &Error{Kind: e.Kind, Step: "stage", Message: message, Err: e.Err}
}

// AttemptForVerify returns the Attempt to send to a webhook or program in a "verify" request. If
// the request verifies the secret's current value instead of the new one, the result has a modified
// ID. The webhook or program may cache its responses by ID, so the two verifications need different
// IDs.
func AttemptForVerify(a Attempt) Attempt {
	if holds(a.Old, a.New) {
		clear(a.ID[12:])
	}
	return a
}

// DryRunByVerify implements the dry run for the webhook and command targets, by verifying the
// secret's current value. The `who` argument names the webhook or program in the findings.
func DryRunByVerify(ctx context.Context, to Target, a Attempt, field, who string) (r Report) {
	if a.Old[field].Len() == 0 {
		r.Add(Unchecked, "whether %s is reachable: the secret has no field %s to verify yet", who, field)
	} else {
		r.Check(VerifyCurrent(ctx, to, a, field), "%s verifies the current value", who)
	}
	r.Add(Unchecked, "whether %s can apply a new value, keeps the old one valid beside it, and can take it back", who)
	return r
}
