// Package apierror defines the errors that clients see. Each error has a reason, such as
// NOT_LEADER, which determines the gRPC code and the default message. The package also converts
// internal errors and state machine result codes to client errors.
package apierror

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// Error is an error as clients see it. Its message says what to do next, and never contains a
// secret value.
type Error struct {
	Reason  string // one of the hizov1.Reason constants
	Message string // if empty, the reason's default message is used
	Info    map[string]string
	Cause   error // underlying error; logged, but not sent to the client
}

func (e *Error) Error() string {
	if e.Message == "" {
		return reasons[e.Reason].next
	}
	return e.Message
}

func (e *Error) Unwrap() error { return e.Cause }

// GRPCStatus returns the error's gRPC status, including its code and details.
func (e *Error) GRPCStatus() *status.Status {
	s := status.New(reasons[e.Reason].code, e.Error())
	if with, err := s.WithDetails(&errdetails.ErrorInfo{
		Domain: hizov1.ErrorDomain, Reason: e.Reason, Metadata: e.Info,
	}); err == nil {
		return with
	}
	return s
}

// reason is an entry in the reasons table.
type reason struct {
	code        codes.Code
	next        string     // default message: what happened and what to do next
	passThrough bool       // if true, clients get the original error text instead of the default message
	codes       []fsm.Code // result codes of the state machine that map to this reason
	errs        []error    // sentinel errors that map to this reason
}

// reasons defines the gRPC code and default message of every error that a service returns.
var reasons = map[string]reason{
	hizov1.ReasonNotLeader: {
		code: codes.Unavailable, next: "this node is not the leader: send the request to the leader",
	},
	hizov1.ReasonSealed: {
		code: codes.Unavailable, next: "this node is sealed: key holders unseal it with `hizo cluster unseal`",
		codes: []fsm.Code{fsm.CodeSealed}, errs: []error{cluster.ErrSealed, keyring.ErrClosed},
	},
	hizov1.ReasonNotInitialized: {
		code: codes.FailedPrecondition,
		next: "the cluster is not initialized: run `hizo cluster init` with this node's bootstrap file",
		errs: []error{cluster.ErrNotInitialized},
	},
	hizov1.ReasonAlreadyInitialized: {
		code:  codes.FailedPrecondition,
		next:  "the cluster is already initialized: log in, or join this node with a join token",
		codes: []fsm.Code{fsm.CodeInitialized}, errs: []error{cluster.ErrAlreadyInitialized},
	},
	hizov1.ReasonUnknownOutcome: {
		code: codes.Unknown, next: "it is not known whether the request took effect: retry with the same request ID",
	},
	hizov1.ReasonSuperseded: {
		code: codes.Unavailable, next: "the request kept conflicting with concurrent changes: retry",
		codes: []fsm.Code{fsm.CodeSuperseded, fsm.CodeFenced}, errs: []error{keyring.ErrOtherRoot},
	},
	hizov1.ReasonUnauthenticated: {
		code: codes.Unauthenticated, next: "not logged in, or the token has expired or was revoked: log in again",
		errs: []error{auth.ErrMalformedToken},
	},
	hizov1.ReasonPermissionDenied: {
		code: codes.PermissionDenied, next: "permission denied: run `hizo policy explain` to see which policies apply",
		codes: []fsm.Code{fsm.CodeDenied}, errs: []error{cluster.ErrNotAllowed},
	},
	hizov1.ReasonNotFound: {
		code: codes.NotFound, next: "not found: check the name",
		codes: []fsm.Code{fsm.CodeNotFound}, errs: []error{cluster.ErrUnknownMember},
	},
	hizov1.ReasonDeleted: {
		code: codes.NotFound, next: "this version is deleted: restore it with `hizo secret undelete`",
		codes: []fsm.Code{fsm.CodeDeleted},
	},
	hizov1.ReasonDestroyed: {
		code: codes.NotFound, next: "this version is permanently destroyed: request another version",
		codes: []fsm.Code{fsm.CodeDestroyed},
	},
	hizov1.ReasonExists: {
		code: codes.AlreadyExists, next: "already exists: use it, or choose another name",
		codes: []fsm.Code{fsm.CodeExists},
	},
	hizov1.ReasonConflict: {
		code:  codes.FailedPrecondition,
		next:  "the request conflicts with the current state: read the current version, then retry",
		codes: []fsm.Code{fsm.CodeConflict, fsm.CodeRotating},
	},
	hizov1.ReasonRequestReused: {
		code: codes.InvalidArgument, next: "the request ID was used for another request: generate a new one",
		codes: []fsm.Code{fsm.CodeRequestReused},
	},
	hizov1.ReasonRequestExpired: {
		code:  codes.Aborted,
		next:  "the request ID is too old, so the outcome is unknown: check the current state before you retry with a new ID; if the ID is new, correct the client's clock",
		codes: []fsm.Code{fsm.CodeRequestExpired},
	},
	hizov1.ReasonExpired: {
		code: codes.FailedPrecondition, next: "the one-time credential has expired: ask for a new one",
		codes: []fsm.Code{fsm.CodeExpired},
	},
	hizov1.ReasonPasskeyNeeded: {
		code: codes.FailedPrecondition,
		next: "this action requires a passkey: enable JavaScript in the browser, or use the command line",
	},
	hizov1.ReasonUsed: {
		code:  codes.FailedPrecondition,
		next:  "the one-time credential was used before: ask for a new one, and find out who used it; if it was a requeued job, use signed tokens instead (docs/guides/slurm.md)",
		codes: []fsm.Code{fsm.CodeUsed},
	},
	hizov1.ReasonInvalid: {
		code: codes.InvalidArgument, next: "the request is not valid: correct it", passThrough: true,
		codes: []fsm.Code{fsm.CodeInvalid},
		errs: []error{
			name.ErrNotCanonical, policy.ErrDuplicate, hybrid.ErrPublicKey, shares.ErrThreshold, auth.ErrWeakPassword,
			cluster.ErrCSR, cluster.ErrJoinToken, cluster.ErrNoRecipients, shares.ErrRecipient,
			encryptedvar.ErrFormat, encryptedvar.ErrOpen, encryptedvar.ErrTooLarge, encryptedvar.ErrExpiry,
		},
	},
	hizov1.ReasonTooLarge: {
		code: codes.InvalidArgument, next: "the request exceeds the size limit of a log record: split it into smaller requests",
		errs: []error{cluster.ErrTooLarge},
	},
	hizov1.ReasonRateLimited: {code: codes.ResourceExhausted, next: "too many requests: wait a moment, then retry"},
	hizov1.ReasonOverloaded: {
		code: codes.ResourceExhausted, next: "the cluster has more requests than it can commit: retry after a moment",
		errs: []error{cluster.ErrOverloaded, auth.ErrBusy},
	},
	hizov1.ReasonLimit: {
		code: codes.ResourceExhausted, next: "the limit for this kind of object is reached: delete some first",
		passThrough: true,
		codes:       []fsm.Code{fsm.CodeLimit}, errs: []error{policy.ErrTooMany},
	},
	hizov1.ReasonLastSecurityEngineer: {
		code: codes.FailedPrecondition, next: "this is the last SecurityEngineer: grant the role to another user first",
		codes: []fsm.Code{fsm.CodeLastSecurityEngineer},
	},
	hizov1.ReasonLevel: {
		code: codes.FailedPrecondition,
		next: "the request needs a feature level that some nodes do not support: upgrade the nodes that `hizo cluster members` shows at a lower level", passThrough: true,
		codes: []fsm.Code{fsm.CodeLevel},
	},
	hizov1.ReasonKeyExhausted: {
		code:  codes.FailedPrecondition,
		next:  "the vault's key has reached its usage limit: rotate it with `hizo vault rotate-key`",
		codes: []fsm.Code{fsm.CodeKeyExhausted},
	},
	hizov1.ReasonWrongShare: {
		code: codes.InvalidArgument, next: "this is not a current key share: check the input, and use your newest share",
		passThrough: true,
		errs: []error{
			shares.ErrText, shares.ErrFormat, shares.ErrOtherCluster, shares.ErrOtherSet, shares.ErrOtherDeal,
			shares.ErrWrongShare, shares.ErrDuplicateShare,
		},
	},
	hizov1.ReasonClockSkew: {
		code:  codes.Unavailable,
		next:  "the leader's clock differs from that of the majority: correct its clock, or retry after a leader change",
		codes: []fsm.Code{fsm.CodeClock}, errs: []error{cluster.ErrClockSkew},
	},
	hizov1.ReasonResponseLost: {
		code: codes.Aborted,
		next: "an earlier attempt took effect, but its one-time result was lost: repeat the request with a new request ID",
	},
	hizov1.ReasonBehind: {
		code: codes.Unavailable, next: "this node is lagging or knows no leader: use another node",
	},
	hizov1.ReasonCanceled: {code: codes.Canceled, next: "the request was canceled before it took effect"},
	hizov1.ReasonShutdown: {
		code: codes.Unavailable, next: "this node is shutting down: use another node",
		errs: []error{cluster.ErrShutdown},
	},
	hizov1.ReasonTarget: {
		code: codes.FailedPrecondition,
		next: "an operation on an external server failed: fix the cause, then retry",
	},
	hizov1.ReasonBackup: {
		code: codes.FailedPrecondition, next: "the backup failed: fix the cause, then retry", passThrough: true,
		errs: []error{cluster.ErrRootKeyRotated, cluster.ErrBackupUnsigned, scheduler.ErrBusy},
	},
	hizov1.ReasonLeadershipTransfer: {
		code: codes.FailedPrecondition, next: "leadership transfer failed: fix the cause, then retry",
		passThrough: true,
		errs:        []error{cluster.ErrLeadershipTransfer},
	},
	hizov1.ReasonDiskFull: {
		code: codes.Unavailable,
		next: "the leader's disk is nearly full, or too few voters have space: an administrator can still log in and free space (docs/operate/outages.md)",
		errs: []error{cluster.ErrDiskFull},
	},
	hizov1.ReasonInternal: {code: codes.Internal, next: "internal error: see the node's log"},
}

func byCode(c fsm.Code) string {
	for name, r := range reasons {
		for _, have := range r.codes {
			if have == c {
				return name
			}
		}
	}
	return hizov1.ReasonInternal
}

func bySentinel(err error) (string, bool) {
	for name, r := range reasons {
		for _, have := range r.errs {
			if errors.Is(err, have) {
				return name, true
			}
		}
	}
	return "", false
}

// From converts any error to the form that clients see. It returns nil if err is nil.
func From(err error) *Error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	if e, ok := errors.AsType[*cluster.NotLeaderError](err); ok {
		return &Error{Reason: hizov1.ReasonNotLeader, Cause: err, Info: map[string]string{
			hizov1.InfoLeaderID: e.Leader.ID, hizov1.InfoLeaderAddr: e.Leader.ClientAddr,
		}}
	}
	if _, ok := errors.AsType[*cluster.UnknownOutcomeError](err); ok {
		return &Error{Reason: hizov1.ReasonUnknownOutcome, Cause: err}
	}
	if e, ok := errors.AsType[*shares.WrongShareError](err); ok {
		return &Error{Reason: hizov1.ReasonWrongShare, Message: e.Error(), Cause: err, Info: map[string]string{
			hizov1.InfoIndex: strconv.Itoa(int(e.Index)),
		}}
	}
	if e, ok := errors.AsType[*cluster.LevelError](err); ok {
		return &Error{Reason: hizov1.ReasonLevel, Message: e.Error(), Cause: err}
	}
	if e, ok := errors.AsType[*policy.TextError](err); ok {
		return &Error{
			Reason: hizov1.ReasonInvalid, Message: e.Error(), Cause: err,
			Info: map[string]string{hizov1.InfoField: "text"},
		}
	}
	if e, ok := errors.AsType[*issuer.ConfigError](err); ok {
		return &Error{
			Reason: hizov1.ReasonInvalid, Message: e.Error(), Cause: err,
			Info: map[string]string{hizov1.InfoField: e.Field},
		}
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return &Error{Reason: hizov1.ReasonCanceled, Cause: err}
	}
	// A CodeError means that the state machine rejected an internal command. If the result code
	// maps to a temporary failure (gRPC code Unavailable), pass the matching reason to the client,
	// so that the client knows to retry.
	if e, ok := errors.AsType[*cluster.CodeError](err); ok && reasons[byCode(e.Code)].code == codes.Unavailable {
		return &Error{Reason: byCode(e.Code), Cause: err}
	}
	if name, ok := bySentinel(err); ok {
		e := &Error{Reason: name, Cause: err}
		if reasons[name].passThrough {
			e.Message = err.Error()
		}
		return e
	}
	return &Error{Reason: hizov1.ReasonInternal, Cause: err}
}

// AfterDeadline returns the error to send to the client when the handler of a method returns err,
// which may be nil. If the deadline of ctx has not passed, it returns err unchanged.
//
// Otherwise the deadline may have cut the work short, so err may blame a healthy server, and a
// response may be incomplete. AfterDeadline then returns an error with the code DeadlineExceeded,
// as the client's own timer would. Only a mutation that succeeded keeps its result.
func AfterDeadline(ctx context.Context, method string, err error) error {
	// Check the clock instead of ctx.Err: network I/O can time out just before the timer of ctx fires.
	if deadline, ok := ctx.Deadline(); !ok || time.Now().Before(deadline) {
		return err
	}
	e := &Error{Reason: hizov1.ReasonCanceled, Message: "the deadline has passed: retry, and allow more time"}
	if strings.HasPrefix(method, "/hizo.") && !hizov1.Repeatable(method) {
		if err == nil {
			return nil
		}
		e.Reason = hizov1.ReasonUnknownOutcome
		e.Message = "the deadline has passed, and " + reasons[e.Reason].next
	}
	st := e.GRPCStatus().Proto()
	st.Code = int32(codes.DeadlineExceeded)
	return status.ErrorProto(st)
}

// FromResult converts the state machine's result for a command to an error. It returns nil for
// CodeOK.
func FromResult(r fsm.Result) error {
	if r.Code == fsm.CodeOK {
		return nil
	}
	e := &Error{Reason: byCode(r.Code)}
	if q, ok := r.Value.(*fsm.QuotaExceeded); ok {
		e.Message = QuotaReached(q.Vault, q.Quota, q.Limit.Max(q.Quota), q.Limit.String())
	}
	if r.Code == fsm.CodeRotating {
		e.Message = "a rotation of this secret is in progress: `hizo secret set` can change the fields that it does not rotate; otherwise wait until it has finished (`hizo rotation status`), or cancel it with `hizo rotation delete --force`; if one of its steps has failed, `hizo secret put` cancels it too"
	}
	if r.Code == fsm.CodeConflict {
		e.Message = fmt.Sprintf("the current version is %d, not the expected one: read it, then retry", r.Version)
		e.Info = map[string]string{hizov1.InfoCurrentVersion: strconv.FormatUint(uint64(r.Version), 10)}
	}
	return e
}

// QuotaReached returns the error message for a vault that has reached its quota. The quota argument
// is the vault's share of a limit, in percent, and amount is that share as an absolute number. The
// limit argument names the limit, and may be empty.
func QuotaReached(vault string, quota uint32, amount int64, limit string) string {
	next := fmt.Sprintf("a cluster-wide SecurityEngineer can raise it with `hizo vault delegate %s --quota PERCENT`",
		vault)
	if quota == 100 {
		next = "no higher quota is possible, so use less or split the vault"
	}
	return fmt.Sprintf("vault %s has reached its quota of %s (%d%%): %s", vault,
		strings.TrimSpace(fmt.Sprint(amount, " ", limit)), quota, next)
}

// Invalid returns the error for an invalid request field.
func Invalid(field, format string, args ...any) *Error {
	return &Error{
		Reason: hizov1.ReasonInvalid, Message: fmt.Sprintf(format, args...),
		Info: map[string]string{hizov1.InfoField: field},
	}
}

// RateLimited returns a rate limit error that tells the client when to retry.
func RateLimited(after time.Duration) *Error {
	return &Error{Reason: hizov1.ReasonRateLimited, Info: map[string]string{
		hizov1.InfoRetryAfter: strconv.FormatInt(max(1, after.Milliseconds()), 10),
	}}
}

// SealedByCommand returns the error for a cluster that was sealed with `hizo cluster seal`. That
// command seals all nodes, so the error tells clients not to try another node.
func SealedByCommand() *Error {
	return &Error{
		Reason:  hizov1.ReasonSealed,
		Message: "the cluster was sealed by `hizo cluster seal`: key holders unseal it with `hizo cluster unseal`",
		Info:    map[string]string{hizov1.InfoSealedBy: hizov1.SealedByCommand},
	}
}

// Conflict returns the error for a request that conflicts with the current state.
func Conflict(format string, args ...any) *Error {
	return Newf(hizov1.ReasonConflict, format, args...)
}

// NotFound returns a NOT_FOUND error. The message must identify the missing object, as in "secret
// ml/db".
func NotFound(format string, args ...any) *Error { return Newf(hizov1.ReasonNotFound, format, args...) }

// New returns an error with the reason's default message.
func New(reason string) *Error { return &Error{Reason: reason} }

// Newf returns an error with a custom message, which should say what happened and what to do next.
func Newf(reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Message: fmt.Sprintf(format, args...)}
}

// LacksObject reports whether err is a NOT_FOUND or EXISTS error whose message does not name the
// object in question. WithObject adds the name.
func LacksObject(err error) bool {
	if err == nil {
		return false
	}
	e := From(err)
	return e.Message == "" && (e.Reason == hizov1.ReasonNotFound || e.Reason == hizov1.ReasonExists)
}

// WithObject adds an object name, such as "secret ml/db", to the message of err if LacksObject(err)
// is true. Other errors are returned unchanged.
func WithObject(err error, object string) error {
	if !LacksObject(err) || object == "" {
		return err
	}
	named := *From(err)
	named.Message = object + " " + reasons[named.Reason].next
	return &named
}

// Code returns the gRPC code that clients see for err.
func Code(err error) codes.Code {
	if err == nil {
		return codes.OK
	}
	return reasons[From(err).Reason].code
}
