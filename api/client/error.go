package client

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
)

// Error reasons that the client itself reports. The reasons that the server reports are in package
// hizov1.
const (
	ReasonUnreachable = "UNREACHABLE" // no node was reachable in time
	ReasonTimeout     = "TIMEOUT"     // the context timed out or was canceled
)

// Error describes why a call failed. It normally means that the call changed nothing. The exception
// is an Error that is wrapped in an *UnknownOutcomeError, so check for *UnknownOutcomeError first.
type Error struct {
	Reason   string            // a Reason constant of hizov1 or this package; empty if the server sent none
	Message  string            // human-readable text that says what to do next
	Metadata map[string]string // keys are the hizov1.Info… constants
	Code     codes.Code
	Node     string // address of the node that responded
	cause    error
}

// Error returns e.Message.
func (e *Error) Error() string { return e.Message }

// Unwrap returns the underlying causes: the context's error, if the context ended the call, and the
// connection errors of unreachable nodes.
func (e *Error) Unwrap() error { return e.cause }

// GRPCStatus returns e.Code and e.Message, for status.FromError.
func (e *Error) GRPCStatus() *status.Status { return status.New(e.Code, e.Message) }

// IsReason reports whether the first *Error in err's tree has this reason: a Reason constant of
// hizov1 or of this package.
func IsReason(err error, reason string) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Reason == reason
}

// UnknownOutcomeError means that a change may or may not have taken effect. Repeating the call with
// the same request id is safe for 24 hours (see WithRequestID).
type UnknownOutcomeError struct {
	Method    string // full method name, such as "/hizo.v1.SecretService/Put"
	RequestID string
	Attempts  int
	Err       error // error of the last attempt
	cause     error // why the client stopped retrying
}

// Error describes the failure of the last attempt, and says what to do next.
func (e *UnknownOutcomeError) Error() string {
	if isLogin(e.Method) { // a login whose response is lost is harmless: nobody holds the new token
		return fmt.Sprintf("the login got no response (%d attempts; last: %v): log in again; a one-time credential may be used up", e.Attempts, e.Err)
	}
	return fmt.Sprintf("it is not known whether the request took effect (%s, request %s, %d attempts; last: %v): check the current state before you repeat it",
		e.Method[strings.LastIndexByte(e.Method, '/')+1:], e.RequestID, e.Attempts, e.Err)
}

// Unwrap returns the error of the last attempt, and the error of the context if that ended the
// call.
func (e *UnknownOutcomeError) Unwrap() []error { return []error{e.Err, e.cause} }

// GRPCStatus returns codes.Unknown and the message, for status.FromError.
func (e *UnknownOutcomeError) GRPCStatus() *status.Status {
	return status.New(codes.Unknown, e.Error())
}

// retryAction says how a call continues after a failed attempt.
type retryAction uint8

const (
	final        retryAction = iota // the response is definitive, so do not retry
	tryOtherNode                    // this node can't serve the call, so try another node
	retryLater                      // nothing was done, but the same request may succeed later
	nodeUnusable                    // a retry at this node would fail again, so try each other node once
	ambiguous                       // the request may have taken effect
)

// fromStatus turns an error of gRPC into an Error.
func fromStatus(err error, addr string) *Error {
	s := status.Convert(err)
	e := &Error{Message: s.Message(), Code: s.Code(), Node: addr}
	for _, d := range s.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == hizov1.ErrorDomain {
			e.Reason, e.Metadata = info.GetReason(), info.GetMetadata()
		}
	}
	return e
}

// unsendable returns an error if the attempt failed because gRPC can't encode the request, in which
// case retrying is pointless. Otherwise it returns nil.
func unsendable(request any, err error) error {
	m, ok := request.(proto.Message)
	if !ok || status.Code(err) != codes.Internal {
		return nil
	}
	if _, err = proto.Marshal(m); err == nil {
		return nil
	}
	return &Error{
		Reason: hizov1.ReasonInvalid, Code: codes.InvalidArgument, Message: fmt.Sprintf("the request can't be sent: %v",
			err), cause: err,
	}
}

// classifyError returns the retryAction for the error's reason. An error without a reason comes
// from gRPC or from a proxy.
func classifyError(e *Error) retryAction {
	switch e.Reason {
	case hizov1.ReasonNotLeader, hizov1.ReasonShutdown, hizov1.ReasonBehind:
		return tryOtherNode
	case hizov1.ReasonSuperseded, hizov1.ReasonClockSkew, hizov1.ReasonDiskFull, hizov1.ReasonOverloaded,
		hizov1.ReasonRateLimited:
		return retryLater
	case hizov1.ReasonSealed, hizov1.ReasonNotInitialized:
		return nodeUnusable
	case hizov1.ReasonUnknownOutcome, hizov1.ReasonCanceled:
		return ambiguous
	case "":
		switch e.Code {
		case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.Internal, codes.Aborted:
			return ambiguous
		}
	}
	return final
}

// precedesDeduplication reports whether the cluster can return this error reason before it checks
// for duplicate request IDs. If a retry fails with one of these reasons, an earlier attempt may
// still have succeeded. For example, retrying a successful logout returns UNAUTHENTICATED, because
// the token is already revoked.
func precedesDeduplication(reason string) bool {
	switch reason {
	case hizov1.ReasonUnauthenticated, hizov1.ReasonPermissionDenied, hizov1.ReasonRequestExpired,
		hizov1.ReasonInternal, "":
		return true
	}
	return false
}

// retryAfter returns how long the server asks the client to wait before a retry, or 0.
func (e *Error) retryAfter() time.Duration {
	ms, err := strconv.ParseInt(e.Metadata[hizov1.InfoRetryAfter], 10, 32)
	if err != nil || ms < 0 {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}
