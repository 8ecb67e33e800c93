package gate

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Subject is what the gate decides about: one action on one resource. Each subject of a call has an audit record of its own.
type Subject struct {
	Action   policy.Action
	Resource policy.Resource
	Name     string          // of the resource, as the audit record shows it
	Detail   string          // further text of the audit record; not for values
	Ref      *name.Reference // the field and version of an injection; nil for other actions
	Granted  bool            // the caller runs a pipeline that grants the action
	Hint     string          // tells a denied caller what to do, if no pipeline grants the action
	Fallback policy.Action   // the action to decide about instead, if no policy mentions Action
}

// OnSystem is an action on the cluster as a whole.
func OnSystem(action policy.Action) Subject {
	return Subject{Action: action, Resource: policy.System()}
}

// OnIdentity is an action on a user, a workload or a node.
func OnIdentity(action policy.Action, p name.Principal) Subject {
	return Subject{Action: action, Resource: policy.Identity(p), Name: p.String()}
}

// Call describes what a caller wants. A service makes one from a request.
type Call struct {
	Subjects []Subject
	Self     policy.Action // instead of subjects: an action on the caller itself
	// Prepare sets the subjects of a round, if they depend on the state. It runs in each round.
	Prepare func(r *Round) error
	// Mutation is the request of a call that changes something. Such a call needs a request id, and its retries take effect
	// once. nil: the call only reads.
	Mutation proto.Message
	Reason   string // why the caller wants it; in the private part of the audit records
	Detail   string // further text of all audit records of the call
	// Anywhere lets a follower take the call as well. Such a call releases no value. Its audit record goes through the leader.
	Anywhere bool
	// Unrecorded calls leave a record only if they are denied. They release no value and change nothing.
	Unrecorded bool
	// Afresh has a retry decided again, because nobody has stored the first answer. It may have held a password.
	Afresh bool
	// ForLeaseHolders admits an expired token that still keeps leases. Apply checks what the command does with it.
	ForLeaseHolders bool
	// Body makes the command that changes or releases something. It runs in each round, after the call was allowed. nil: the call
	// only leaves its audit records. The audit log shows an error of Deny as a denial, and any other error as a failure.
	Body func(r *Round) (fsm.Body, error)
}

// Round is one attempt to decide a call. If the decision depends on something that changes before the command applies,
// the gate begins another round.
type Round struct {
	View
	Last      bool // there is no further round
	Caller    *Caller
	Subjects  []Subject
	Now       int64    // cluster time in Unix milliseconds
	RequestID [16]byte // the request id; zero for reads
	Turn      *Turn    // Body may set it, to say when the command may enter the log
	// Entitled is set by Prepare if the call is about something that the caller got by a right, such as its own lease. Then the limit
	// for calls that need no right does not hold, because a thousand runs of one workload may end at once.
	Entitled bool

	gate    *Gate
	origin  origin
	holders bool       // see Call.ForLeaseHolders
	named   string     // the pipeline that the call names; not checked yet
	run     *Run       // set by CallerRun
	guessed bool       // the caller has given a password
	timed   bool       // set by Recheck: a policy has read the time
	counted bool       // a call that needs no right was taken from its budget
	reads   []fsm.Read // what the decision depends on; shared by many rounds, do not append
	more    []fsm.Read // what the service added to that (DependOn)

	confirmed bool       // see needsSignature
	signed    *signature // set by confirm
}

// Turn makes a command wait until another one has its place in the log. So the commands of concurrent calls keep an order.
type Turn struct {
	After  <-chan struct{} // the command enters the log after this is closed; nil: at once
	Placed func()          // is called once the command has its place in the log
}

// DependOn makes the decision depend on an object: if the object changes before the command applies, Apply refuses the
// command, and the gate begins another round. Call it before reading the object.
func (r *Round) DependOn(object string) { r.dependOnIndex(object, r.Store.Index(object)) }

// dependOnIndex is DependOn for an object that was read already. index is what the object had at that time.
func (r *Round) dependOnIndex(object string, index uint64) {
	r.more = append(r.more, fsm.Read{Object: object, Index: index})
}

// basis returns all objects that the decision depends on.
func (r *Round) basis() []fsm.Read {
	if len(r.more) == 0 {
		return r.reads
	}
	return slices.Concat(r.reads, r.more)
}

// FindVault returns a vault, or the error that there is none.
func (r *Round) FindVault(n string) (fsm.Vault, error) {
	v, ok := r.Store.Vault(n)
	if !ok {
		return v, apierror.NotFound("there is no vault %s: create it with `hizo vault create`", n)
	}
	return v, r.VerifyMAC(v, v.MAC, fsm.ObjVault(n))
}

// IsRetry reports whether the cluster remembers a command with this request id.
func (r *Round) IsRetry() bool {
	_, known := r.Store.Remembered(r.Caller.Name, r.RequestID)
	return known
}

// LimitGuess counts an attempt to log in to an account, or to give its password. It returns an error if there were too many.
func (r *Round) LimitGuess(account name.Principal) error {
	r.guessed = true
	if wait, ok := r.gate.floods.attempt(r.origin.addr, account); !ok {
		return apierror.RateLimited(wait)
	}
	return nil
}

// denial is a refusal by a rule that is not a policy, such as the rule that only a SecurityEngineer grants roles.
type denial struct {
	why     string
	subject int // of the round, from 1; 0: all of them
}

func (d *denial) Error() string { return d.why }

// Deny makes a denial. Its text says which rule refuses, and what to do instead.
func Deny(format string, args ...any) error { return &denial{why: fmt.Sprintf(format, args...)} }

// IsDenial reports whether an error is from Deny.
func IsDenial(err error) bool {
	_, ok := errors.AsType[*denial](err)
	return ok
}

// ForSubject limits a denial to one of several subjects, numbered from 0.
func ForSubject(err error, subject int) error {
	if d, ok := errors.AsType[*denial](err); ok {
		return &denial{why: d.why, subject: subject + 1}
	}
	return err
}

// Answer is the result of a call whose records have committed.
type Answer struct {
	View
	fsm.Result
	Caller *Caller
	Now    int64 // cluster time of the decision in Unix milliseconds

	gate   *Gate
	origin origin
	reads  []fsm.Read // what the decision depended on
}

// Released returns the ciphertexts that Apply has released. A service decrypts only these, and never those of the state.
func (a *Answer) Released(n int) ([]fsm.VersionData, error) {
	data, ok := a.Value.([]fsm.VersionData)
	if !ok || len(data) != n {
		return nil, fmt.Errorf("a read of %d references gave %T", n, a.Value)
	}
	return data, nil
}

// Decrypt decrypts a ciphertext of Released.
func (a *Answer) Decrypt(d fsm.VersionData) (map[string]secret.Bytes, error) {
	value, _, err := a.DecryptTyped(d)
	return value, err
}

// DecryptTyped is Decrypt, and also names the fields whose values are JSON.
func (a *Answer) DecryptTyped(d fsm.VersionData) (value map[string]secret.Bytes, asJSON []string, err error) {
	value, err = envelope.OpenValue(a.Keys, a.place(d.Ref.Vault, d.Ref.Path, d.Ref.Version), envelope.Sealed(d.Data))
	return value, envelope.TakeJSONMarks(value), err
}

// Encrypt encrypts a value for one version of a secret.
func (v View) Encrypt(vault fsm.Vault, path string, version uint32, value map[string]secret.Bytes) (fsm.EncryptedValue, error) {
	sealed, err := envelope.SealValue(v.Keys, v.place(vault.Name, path, version), vault.Generation, value)
	return fsm.EncryptedValue(sealed), err
}

// place says which version a ciphertext belongs to. It can be decrypted only for this version.
func (v View) place(vault, path string, version uint32) envelope.Bind {
	return envelope.Bind{Cluster: v.Cluster.ID, Vault: vault, Path: path, Version: uint64(version)}
}
