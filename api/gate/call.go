package gate

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Subject is one action on one resource, for which a call needs authorization. Each subject of a
// call gets its own audit record.
type Subject struct {
	Action   policy.Action
	Resource policy.Resource
	Name     string          // resource name, as shown in the audit record
	Detail   string          // extra text for the audit record; must not contain secret values
	About    []string        // keys of the objects that Detail names, and that must exist; see unknownName
	Ref      *name.Reference // requested secret field and version; nil unless Action is policy.Inject
	Granted  bool            // true if the definition of the caller's pipeline allows this access
	// Shared is true if the secret belongs to another vault, and is accessed through an upstream (a
	// server that jobs reach through a credential proxy) that is shared across vaults.
	Shared bool
	// advice for the error message if the call is denied; set only if Granted is false
	Hint     string
	Fallback policy.Action // if no policy applies to Action, this action is authorized instead
}

// OnSystem returns the subject for an action on the cluster as a whole.
func OnSystem(action policy.Action) Subject {
	return Subject{Action: action, Resource: policy.System()}
}

// OnVault returns the subject for an action on a vault. An empty vault name is for calls that list
// items across all of the caller's vaults. Those calls must restrict the list to Result.Vaults.
func OnVault(action policy.Action, vault string) Subject {
	if vault == "" {
		return Subject{Action: action, Resource: policy.AnyVault()}
	}
	return Subject{Action: action, Resource: policy.Vault(vault), Name: vault}
}

// OnIdentity returns the subject for an action on a user, a workload or a node.
func OnIdentity(action policy.Action, p name.Principal) Subject {
	return Subject{Action: action, Resource: policy.Identity(p), Name: p.String()}
}

// Call describes a client request to the gate. A service builds one for each request.
type Call struct {
	Subjects []Subject
	Self     policy.Action // if set, replaces Subjects with this action on the caller's own identity
	// Prepare, if set, computes Attempt.Subjects for calls whose actions or resources depend on the
	// cluster state. It runs again each time the gate retries the call.
	Prepare func(a *Attempt) error
	// Mutation is the request message of a call that changes state, or nil for a read-only call. A
	// mutation needs a request id, so that it takes effect only once even if it is retried.
	Mutation proto.Message
	Reason   string // caller's justification; stored in the encrypted part of the audit records
	Detail   string // extra text for all audit records of the call
	// Object names the object in NOT_FOUND and EXISTS error messages, such as "vault ml". By
	// default, the name is derived from Subjects.
	Object string
	// AllowFollower lets a follower serve the call, and forward the call's audit record to the
	// leader. The call must not return a secret value.
	AllowFollower bool
	// AuditDenialsOnly makes the gate write an audit record only if the call is denied. The call
	// must neither return a secret value nor change state.
	AuditDenialsOnly bool
	// NoReplay makes a retried request execute again, instead of returning the stored result of the
	// original request. Set it for calls whose response may contain a password.
	NoReplay bool
	// ForLeaseHolders accepts an expired token if the token still has active leases (dynamic
	// credentials). The state machine limits what an expired token can do.
	ForLeaseHolders bool
	// Removes exempts the call from its vault's request rate limit, like one of removingActions. Set
	// it, here or in Prepare, if the call only deletes or revokes, although its action can also add.
	// A call that sets Attempt.Rewrites must not be exempt when it is repeated.
	Removes bool
	// Body builds the Raft command that changes state or reads a secret value for the client. It
	// runs after authorization, and again on each retry. If Body is nil, only the audit records are
	// committed. If Body returns an error created by Deny, the call is audited as denied. Any other
	// error is audited as a failure.
	Body func(a *Attempt) (fsm.Body, error)
}

// Attempt is one try at authorizing and committing a call. It tracks the stored objects that the
// decision depends on (the read set). If one of them changes before the Raft command is applied,
// the gate starts another attempt.
type Attempt struct {
	View
	Last      bool // whether this is the final attempt
	Caller    *Caller
	Subjects  []Subject
	Now       int64     // cluster time in Unix milliseconds
	RequestID [16]byte  // zero for read-only calls
	Ordering  *Ordering // optional; Call.Body sets it to control the command's position in the Raft log
	// Entitled exempts the call from Limits.Self, the rate limit for actions that need no
	// permission. Call.Prepare sets it if the caller acts on something that was issued to the
	// caller, such as when revoking its own lease.
	Entitled bool
	// Rewrites is the size in bytes of the stored object that the call writes again as a whole.
	// Call.Prepare sets it if that object can be much larger than a request. See chargeVault.
	Rewrites int

	gate            *Gate
	origin          origin
	forLeaseHolders bool   // whether an expired token is accepted while it has active leases
	named           string // pipeline name sent by the client; not yet validated
	run             *Run   // the pipeline that the caller runs; set by CallerRun
	runGroup        string // see RunGroup
	sentPassword    bool   // whether the request contains a password
	timed           bool   // whether a policy depends on the time; set by Recheck
	counted         bool   // whether the call was already charged to the Limits.Self rate limit
	// reads lists the stored objects that the authorization depends on. The slice is shared with
	// other Attempts, so do not append to it.
	reads      []fsm.Read
	extraReads []fsm.Read // more objects that the decision depends on, added by DependOn

	masked map[*Subject]maskedSubject // set by findUnknown; nil if all names exist

	vaultRoles vaultRoles // the result of the last call to bindingsIn

	account   Account // set by chargeVault if a quota applies
	overQuota bool    // whether the call was denied while its vault was out of requests

	confirmed bool       // whether the call requires a passkey signature; see needsSignature
	signed    *signature // the verified passkey signature, or nil
	start     *start     // set if the call carries a login credential instead of a token; see Gate.Start
}

// Ordering delays a Raft command until another command has been queued, so that concurrent calls
// commit in a fixed order.
type Ordering struct {
	After    <-chan struct{} // the command waits until this channel is closed; nil means no wait
	Enqueued func()          // callback that runs once the command is queued for the log
}

// DependOn records that the attempt depends on a stored object, by adding the object to the read
// set. If the object changes before the command is applied, the state machine rejects the command
// and the gate retries. Call DependOn before reading the object.
func (a *Attempt) DependOn(object string) { a.DependOnIndex(object, a.Store.Index(object)) }

// DependOnIndex is like DependOn, for an object that has already been read. The `index` argument is
// the object's version as of that read: the Raft log index of its last change.
func (a *Attempt) DependOnIndex(object string, index uint64) {
	a.extraReads = append(a.extraReads, fsm.Read{Object: object, Index: index})
}

// readSet returns all objects that the decision depends on.
func (a *Attempt) readSet() []fsm.Read {
	if len(a.extraReads) == 0 {
		return a.reads
	}
	// The key of a missing object would put an unknown name into the Raft log.
	return slices.DeleteFunc(slices.Concat(a.reads, a.extraReads), func(r fsm.Read) bool {
		if r.Index != 0 {
			return false
		}
		vault, ofGrants := strings.CutPrefix(r.Object, fsm.ObjVaultGrants(""))
		return (a.masked != nil || ofGrants && !knowsVault(a.Store, vault)) && !slices.Contains(a.reads, r)
	})
}

// FindVault returns the named vault, or an error if it does not exist.
func (a *Attempt) FindVault(n string) (fsm.Vault, error) {
	v, ok := a.Store.Vault(n)
	if !ok {
		return v, apierror.NotFound("vault %s not found: create it with `hizo vault create`", n)
	}
	return v, a.VerifyMAC(v, v.MAC, fsm.ObjVault(n))
}

// IsRetry reports whether the cluster has already applied a request with this attempt's request ID.
func (a *Attempt) IsRetry() bool {
	_, known := a.Store.RequestResult(a.Caller.Name, a.RequestID)
	return known
}

// LimitPasswordCheck counts a password check for the account against the login rate limits. It
// returns an error if a limit is exceeded.
func (a *Attempt) LimitPasswordCheck(account name.Principal) error {
	a.sentPassword = true
	_, err := a.gate.limiter.AllowLogin(a.origin.addr, account.String())
	return err
}

// denial is the error for a call that a hard-coded rule denies, as opposed to a policy. An example
// is the rule that only a SecurityEngineer may grant roles.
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

// ForSubject narrows an error from Deny to one entry of Call.Subjects. The `subject` argument is
// that entry's 0-based index. Other errors are returned unchanged.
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
	Caller  *Caller
	Now     int64   // cluster time of the decision in Unix milliseconds
	Account Account // who is charged for what the call holds

	gate      *Gate
	origin    origin
	reads     []fsm.Read // stored objects that the authorization depended on
	subjects  []Subject
	masked    map[*Subject]maskedSubject
	oneRecord bool // all subjects share one audit record
}

// AuditSequence returns the sequence number of the audit record for one of the call's Subjects. The
// `subject` argument is a 0-based index.
func (res *Result) AuditSequence(subject int) uint64 {
	if res.oneRecord {
		return res.Audit
	}
	return res.Audit + uint64(subject)
}

// Released returns the encrypted secret values that the state machine returned for this call. It
// fails if there are not exactly n. Services must decrypt only these values, and never values read
// directly from the store, because direct reads are not audited.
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
