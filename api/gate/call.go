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
	Name     string          // resource name, as shown in the audit record
	Detail   string          // extra text for the audit record; must not contain secret values
	Ref      *name.Reference // the field and version of an injection; nil for other actions
	Granted  bool            // whether the caller's pipeline grants the action
	Hint     string          // advice for a denied caller, if no pipeline grants the action
	Fallback policy.Action   // action to authorize instead if no policy mentions Action
}

// OnSystem returns the subject for an action on the cluster as a whole.
func OnSystem(action policy.Action) Subject {
	return Subject{Action: action, Resource: policy.System()}
}

// OnIdentity returns the subject for an action on a user, a workload or a node.
func OnIdentity(action policy.Action, p name.Principal) Subject {
	return Subject{Action: action, Resource: policy.Identity(p), Name: p.String()}
}

// Call describes a client request to the gate. A service builds one for each request.
type Call struct {
	Subjects []Subject
	Self     policy.Action // action on the caller's own identity; an alternative to Subjects
	// Prepare sets the attempt's subjects when they depend on the cluster state. It runs in every
	// attempt.
	Prepare func(a *Attempt) error
	// Mutation is the request message of a call that changes state, or nil for a read-only call. A
	// mutation needs a request id, so that it takes effect only once even if it is retried.
	Mutation proto.Message
	Reason   string // caller's justification; stored in the encrypted part of the audit records
	Detail   string // extra text for all audit records of the call
	// Object is the kind and name that a NOT_FOUND or EXISTS error shows, such as "vault ml". If it
	// is empty, the gate derives them from the subjects.
	Object string
	// AllowFollower lets a follower serve the call. The call must not release a secret value. Its
	// audit record is forwarded to the leader.
	AllowFollower bool
	// AuditDenialsOnly writes an audit record only if the call is denied. The call must neither
	// release a secret value nor change state.
	AuditDenialsOnly bool
	// NoReplay makes a retry run again instead of replaying a stored result, because the response
	// may contain a password.
	NoReplay bool
	// ForLeaseHolders accepts an expired token that still holds leases. Apply restricts what a
	// command may do with such a token.
	ForLeaseHolders bool
	// Body builds the command that changes or releases something. It runs in each attempt, after
	// authorization. If it is nil, the call is only audited. An error from Deny is audited as a
	// denial, and any other error as a failure.
	Body func(a *Attempt) (fsm.Body, error)
}

// Attempt is one try at authorizing and committing a call. Its read set lists the objects that the
// decision depends on. If one of them changes before the command is applied, the gate starts
// another attempt.
type Attempt struct {
	View
	Last      bool // whether this is the final attempt
	Caller    *Caller
	Subjects  []Subject
	Now       int64     // cluster time in Unix milliseconds
	RequestID [16]byte  // the request id; zero for reads
	Ordering  *Ordering // optional; set by Body to control when the command enters the log
	// Entitled exempts the call from the self-service rate limit. Prepare sets it if the call
	// concerns something that the caller was granted, such as its own lease, because a thousand
	// runs of one workload may exit at once.
	Entitled bool

	gate            *Gate
	origin          origin
	forLeaseHolders bool       // see Call.ForLeaseHolders
	named           string     // pipeline name sent by the client; not yet validated
	run             *Run       // set by CallerRun
	sentPassword    bool       // whether the request contains a password
	timed           bool       // whether a policy depends on the time; set by Recheck
	counted         bool       // whether the call was charged to the self-service rate limit
	reads           []fsm.Read // read set of the decision; shared between attempts, so do not append
	extraReads      []fsm.Read // additions to the read set, from DependOn

	confirmed bool       // see needsSignature
	signed    *signature // set by checkWebSession
}

// Ordering makes a command wait until another one is queued for the log, so that concurrent calls
// commit in a fixed order.
type Ordering struct {
	After    <-chan struct{} // the command waits until this channel is closed; nil means no wait
	Enqueued func()          // callback that runs once the command is queued for the log
}

// DependOn adds an object to the read set. If the object changes before the command is applied,
// Apply rejects the command and the gate retries. Call it before reading the object.
func (a *Attempt) DependOn(object string) { a.dependOnIndex(object, a.Store.Index(object)) }

// dependOnIndex is like DependOn, for an object that was already read. The index argument is the
// object's log index at the time of that read.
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

// FindVault returns the named vault, or an error if it does not exist.
func (a *Attempt) FindVault(n string) (fsm.Vault, error) {
	v, ok := a.Store.Vault(n)
	if !ok {
		return v, apierror.NotFound("there is no vault %s: create it with `hizo vault create`", n)
	}
	return v, a.VerifyMAC(v, v.MAC, fsm.ObjVault(n))
}

// IsRetry reports whether the cluster has a stored result for the attempt's request id.
func (a *Attempt) IsRetry() bool {
	_, known := a.Store.RequestResult(a.Caller.Name, a.RequestID)
	return known
}

// LimitLoginAttempt charges a login or password check to the account's rate limit. It returns an
// error if the limit is exceeded.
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
	subject int // 1-based index of the denied subject; 0 means all subjects
}

func (d *denial) Error() string { return d.why }

// Deny returns an error that the gate audits as a denial. The message should name the rule and say
// what to do instead.
func Deny(format string, args ...any) error { return &denial{why: fmt.Sprintf(format, args...)} }

// IsDenial reports whether err was created by Deny.
func IsDenial(err error) bool {
	_, ok := errors.AsType[*denial](err)
	return ok
}

// ForSubject attributes a denial to one of the call's subjects, given by its 0-based index.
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
	reads    []fsm.Read // read set of the decision
	subjects []Subject
}

// Released returns the ciphertexts that Apply released for this call. A service must decrypt only
// these, never ciphertexts that it reads from the store.
func (res *Result) Released(n int) ([]fsm.VersionData, error) {
	data, ok := res.Value.([]fsm.VersionData)
	if !ok || len(data) != n {
		return nil, fmt.Errorf("a read of %d references gave %T", n, res.Value)
	}
	return data, nil
}

// Decrypt decrypts a ciphertext returned by Released.
func (res *Result) Decrypt(d fsm.VersionData) (map[string]secret.Bytes, error) {
	value, _, err := res.DecryptTyped(d)
	return value, err
}

// DecryptTyped is like Decrypt, but also returns the names of the fields whose values are JSON.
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

// binding returns the associated data that ties a ciphertext to one version of a secret.
func (v View) binding(vault, path string, version uint32) envelope.Bind {
	return envelope.Bind{Cluster: v.Cluster.ID, Vault: vault, Path: path, Version: uint64(version)}
}
