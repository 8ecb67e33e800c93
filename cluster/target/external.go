package target

import (
	"context"
	"errors"
)

// This file has the code that the webhook and command targets share. Both leave the actual changes
// to user-supplied code. The only read-only operation that this code offers is "verify".

// VerifyCurrent asks the user-supplied code whether the current value is valid. It skips the check
// and returns nil if the attempt is a reset, or if the secret does not have the field yet.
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

// AttemptForVerify returns the attempt to send to user-supplied code for verification. When the
// current value is verified instead of the new one, the returned attempt gets a different, slightly
// smaller ID. The reason is that the code may cache its responses by ID, so one ID must never stand
// for two values.
func AttemptForVerify(a Attempt) Attempt {
	if holds(a.Old, a.New) {
		clear(a.ID[12:])
	}
	return a
}

// DryRunByVerify implements the dry run of a target that calls user-supplied code. The `who`
// argument is the name by which the findings refer to that code.
func DryRunByVerify(ctx context.Context, to Target, a Attempt, field, who string) (r Report) {
	if a.Old[field].Len() == 0 {
		r.Add(Unchecked, "whether %s is reachable: the secret has no field %s to verify yet", who, field)
	} else {
		r.Check(VerifyCurrent(ctx, to, a, field), "%s verifies the current value", who)
	}
	r.Add(Unchecked, "whether %s can apply a new value, keeps the old one valid beside it, and can take it back", who)
	return r
}
