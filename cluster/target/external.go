package target

import (
	"context"
	"errors"
)

// This file has what the targets webhook and command share. Their servers are reached by code of
// the user's, whose step verify is the only way to look without a change.

// VerifyCurrent asks the user's code whether the current value is valid. A secret without the field
// has nothing to verify.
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
	message := "the present value could not be verified: " + e.Message
	if errors.Is(err, ErrPermanent) {
		message += "; `hizo rotation run --reset` sets a new value without this proof"
	}
	return &Error{Kind: e.Kind, Step: "stage", Message: message, Err: e.Err}
}

// AttemptForVerify gives a check of the current value an attempt ID of its own, just below the real
// one. The user's code may rely on one value for each id, and may repeat the response that it gave
// for an id before.
func AttemptForVerify(a Attempt) Attempt {
	if holds(a.Old, a.New) {
		clear(a.ID[12:])
	}
	return a
}

// DryRunByVerify is the dry run of a target that calls the user's code, which who names.
func DryRunByVerify(ctx context.Context, to Target, a Attempt, field, who string) (r Report) {
	if a.Old[field].Len() == 0 {
		r.Add(Unchecked, "whether %s answers: the secret has no field %s to verify yet", who, field)
	} else {
		r.Check(VerifyCurrent(ctx, to, a, field), "%s verifies the present value", who)
	}
	r.Add(Unchecked, "whether %s can apply a new value, keeps the old one valid beside it, and can take it back", who)
	return r
}
