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

// Subject is the unit of authorization: one action on one resource. Each subject of a call has its
// own audit record.
type Subject struct {
	Action   policy.Action
	Resource policy.Resource
	Name     string          // of the resource, as the audit record shows it
	Detail   string          // additional text for the audit record; must not contain values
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
	// Prepare sets the subjects of an attempt, if they depend on the state. It runs in each
	// attempt.
	Prepare func(a *Attempt) error
	// Mutation is the request of a call that changes something. Such a call needs a request id, and
	// its retries take effect once. nil: the call only reads.
	Mutation proto.Message
	Reason   string // why the caller wants it; in the private part of the audit records
	Detail   string // further text of all audit records of the call
	// Object is the kind and name that a NOT_FOUND or EXISTS error shows, such as "vault ml". If it
	// is empty, the gate derives them from the subjects.
	Object string
	// AllowFollower lets a follower serve the call too. Such a call releases no value. Its audit
	// record goes through the leader.
	AllowFollower bool
	// AuditDenialsOnly calls leave a record only if they are denied. They release no value and
	// change nothing.
	AuditDenialsOnly bool
	// NoReplay makes a retry run again instead of replaying a stored result, because the response
	// may contain a password.
	NoReplay bool
	// ForLeaseHolders accepts an expired token that still holds leases. Apply checks what the
	// command does with it.
	ForLeaseHolders bool
	// Body builds the command that changes or releases something. It runs in each attempt, after
	// authorization. If it is nil, the call is only audited. An error from Deny is audited as a
	// denial, and any other error as a failure.
	Body func(a *Attempt) (fsm.Body, error)
}

// Attempt is one try at authorizing and committing a call. If something that the decision depends
// on changes before the command is applied, the gate starts another attempt.
type Attempt struct {
	View
	Last      bool // there is no further attempt
	Caller    *Caller
	Subjects  []Subject
	Now       int64     // cluster time in Unix milliseconds
	RequestID [16]byte  // the request id; zero for reads
	Ordering  *Ordering // Body may set it, to say when the command may enter the log
	// Entitled exempts the call from the self-service rate limit. Prepare sets it if the call
	// concerns something that the caller was granted, such as its own lease, because a thousand
	// runs of one workload may exit at once.
	Entitled bool

	gate            *Gate
	origin          origin
	forLeaseHolders bool       // see Call.ForLeaseHolders
	named           string     // the pipeline that the call names; not checked yet
	run             *Run       // set by CallerRun
	sentPassword    bool       // the caller has given a password
	timed           bool       // set by Recheck: a policy has read the time
	counted         bool       // the call was charged to the self-service rate limit
	reads           []fsm.Read // what the decision depends on; shared by many attempts, do not append
	extraReads      []fsm.Read // what the service added to that (DependOn)

	confirmed bool       // see needsSignature
	signed    *signature // set by checkWebSession
}

// Ordering makes a command wait until another one is queued for the log, so that concurrent calls
// commit in a fixed order.
type Ordering struct {
	After    <-chan struct{} // the command enters the log after this is closed; nil: at once
	Enqueued func()          // is called once the command is queued for the log
}

// DependOn adds an object to the read set. If the object changes before the command is applied,
// Apply rejects the command and the gate retries. Call it before reading the object.
func (a *Attempt) DependOn(object string) { a.dependOnIndex(object, a.Store.Index(object)) }

// dependOnIndex is DependOn for an object that was read already. index is what the object had at
// that time.
func (a *Attempt) dependOnIndex(object string, index uint64) {
	a.extraReads = append(a.extraReads, fsm.Read{Object: object, Index: index})
}

// readSet returns all objects that the decision depends on.
func (a *Attempt) readSet() []fsm.Read {
	if len(a.extraReads) == 0 {
		return a.reads
	}
	return slices.Concat(a.reads, a.extraReads)
}

// FindVault returns a vault, or the error that there is none.
func (a *Attempt) FindVault(n string) (fsm.Vault, error) {
	v, ok := a.Store.Vault(n)
	if !ok {
		return v, apierror.NotFound("there is no vault %s: create it with `hizo vault create`", n)
	}
	return v, a.VerifyMAC(v, v.MAC, fsm.ObjVault(n))
}

// IsRetry reports whether the cluster remembers a command with this request id.
func (a *Attempt) IsRetry() bool {
	_, known := a.Store.RequestResult(a.Caller.Name, a.RequestID)
	return known
}

// LimitLoginAttempt counts an attempt to log in to an account, or to give its password. It returns
// an error if there were too many.
func (a *Attempt) LimitLoginAttempt(account name.Principal) error {
	a.sentPassword = true
	if wait, ok := a.gate.throttle.allowLogin(a.origin.addr, account); !ok {
		return apierror.RateLimited(wait)
	}
	return nil
}

// denial is an error from a rule in code rather than a policy, such as the rule that only a
// SecurityEngineer grants roles.
type denial struct {
	why     string
	subject int // of the attempt, from 1; 0: all of them
}

func (d *denial) Error() string { return d.why }

// Deny returns a denial. The message should name the rule and what to do instead.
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

// Result is the outcome of a call whose audit records have committed.
type Result struct {
	View
	fsm.Result
	Caller *Caller
	Now    int64 // cluster time of the decision in Unix milliseconds

	gate     *Gate
	origin   origin
	reads    []fsm.Read // what the decision depended on
	subjects []Subject
}

// Released returns the ciphertexts that Apply has released. A service decrypts only these, and
// never those of the state.
func (res *Result) Released(n int) ([]fsm.VersionData, error) {
	data, ok := res.Value.([]fsm.VersionData)
	if !ok || len(data) != n {
		return nil, fmt.Errorf("a read of %d references gave %T", n, res.Value)
	}
	return data, nil
}

// Decrypt decrypts a ciphertext of Released.
func (res *Result) Decrypt(d fsm.VersionData) (map[string]secret.Bytes, error) {
	value, _, err := res.DecryptTyped(d)
	return value, err
}

// DecryptTyped is Decrypt, and also names the fields whose values are JSON.
func (res *Result) DecryptTyped(d fsm.VersionData) (value map[string]secret.Bytes, asJSON []string, err error) {
	value, err = envelope.OpenValue(res.Keys, res.binding(d.Ref.Vault, d.Ref.Path, d.Ref.Version),
		envelope.Sealed(d.Data))
	return value, envelope.TakeJSONMarks(value), err
}

// Encrypt encrypts a value for one version of a secret.
func (v View) Encrypt(
	vault fsm.Vault, path string, version uint32, value map[string]secret.Bytes,
) (fsm.EncryptedValue, error) {
	sealed, err := envelope.SealValue(v.Keys, v.binding(vault.Name, path, version), vault.Generation, value)
	return fsm.EncryptedValue(sealed), err
}

// binding identifies the version that a ciphertext belongs to. It decrypts only for that version.
func (v View) binding(vault, path string, version uint32) envelope.Bind {
	return envelope.Bind{Cluster: v.Cluster.ID, Vault: vault, Path: path, Version: uint64(version)}
}
