package fsm

import "slices"

// Start is the command that logs a job in and reads its secret values in one atomic step. If the
// command fails, it does not consume a one-time login credential.
//
// Command.Audits has one element for the login, followed by one for each value. If the command
// reads no values, further elements may describe other authorized actions of the request. Apply
// merges all elements into one audit record.
type Start struct {
	// Login is validated like a separate Login command. If Login.Token.Hash is empty, no token is
	// stored, and Login.Token only describes the caller.
	Login    Login
	Delivery Delivery // the values to read; may be empty
}

// apply logs the job in and reads its secret values. Once the command has consumed a one-time
// credential, only the same client may retry the command. A retry returns the values that are
// current at the time of the retry.
func (b *Start) apply(t *tx) outcome {
	if b.Login.ReplaceToken {
		return reject(CodeInvalid)
	}
	login := b.Login.authenticate(t)
	if login.Code == CodeOK && len(b.Login.Token.Hash) > 0 {
		login.Code = t.putToken(b.Login.Token)
	} else if login.Code == CodeOK {
		login.Code = t.checkCaller(b.Login.Token)
	}
	switch login.Code {
	case CodeOK:
	case CodeNotFound, CodeDenied:
		// The credential was revoked after the leader checked it. Do not return login.Code, because
		// the leader would interpret that code as a missing or revoked secret. CodeSuperseded makes
		// the leader check the credential again and report a failed login.
		return superseded(b.Login.Token.Principal)
	default:
		return reject(login.Code)
	}
	values := &b.Delivery.Injection
	if len(values.Refs)+len(values.EncryptedVariables) == 0 {
		return login
	}
	out := b.Delivery.deliver(t, len(t.cmd.Audits)-1)
	// the login's audit record comes first, and has no version
	out.versions = slices.Insert(out.versions, 0, 0)
	if out.withheld != nil {
		out.withheld = slices.Insert(out.withheld, 0, false)
	}
	if out.Code == CodeOK {
		out.Duplicate, out.replaced = login.Duplicate, login.replaced
	}
	return out
}
