package wire

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/requestid"
)

// InfoOf returns the reason and the metadata of a service's error, or nil.
func InfoOf(err error) *errdetails.ErrorInfo {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

// ReasonOf returns the reason of a service's error, or "".
func ReasonOf(err error) string { return InfoOf(err).GetReason() }

// MessageOf returns the message of a service's error.
func MessageOf(err error) string { return status.Convert(err).Message() }

// IsWrongCAS reports whether a check-and-set write failed because the client expected a different
// current version.
func IsWrongCAS(err error) bool { return InfoOf(err).GetMetadata()[hizov1.InfoCurrentVersion] != "" }

// ErrorOf maps an error to the HTTP status and message that Vault clients expect. The gRPC code
// NotFound becomes 400, not 404. Package kv has already converted the errors for missing secrets to
// 404.
func ErrorOf(err error) *Error {
	if e, ok := errors.AsType[*Error](err); ok {
		return e
	}
	info, e := InfoOf(err), &Error{Status: http.StatusBadRequest, Message: MessageOf(err)}
	switch reason, code := info.GetReason(), status.Code(err); {
	case IsWrongCAS(err):
		e.Message = "check-and-set parameter did not match the current version: " + e.Message
	case code == codes.Unauthenticated:
		return Denied("invalid token: " + e.Message)
	case code == codes.PermissionDenied:
		return Denied(e.Message)
	case reason == hizov1.ReasonRateLimited, reason == hizov1.ReasonOverloaded:
		ms, _ := strconv.Atoi(info.GetMetadata()[hizov1.InfoRetryAfter])
		e.Status, e.RetryAfter = http.StatusTooManyRequests, time.Duration(ms)*time.Millisecond
	case reason == hizov1.ReasonTooLarge, code == codes.ResourceExhausted && reason == "":
		e.Status = http.StatusRequestEntityTooLarge
	case reason == hizov1.ReasonNotLeader:
		e.Status, e.Message = http.StatusServiceUnavailable, "the cluster has no leader at the moment: try again"
		if leader := info.GetMetadata()[hizov1.InfoLeaderAddr]; leader != "" {
			e.Message = "this node is not the leader: try again, or use the leader at https://" + leader
		}
	// Clients retry after a 503. That is safe here, because only reads and logins reach this case.
	// For writes, the `Mutate` function has already replaced the error.
	case reason == hizov1.ReasonUnknownOutcome:
		e.Status, e.Message = http.StatusServiceUnavailable, "the leader has changed: try again"
	case code == codes.Unavailable, code == codes.Canceled, code == codes.DeadlineExceeded,
		reason == hizov1.ReasonNotInitialized, reason == hizov1.ReasonTarget, reason == hizov1.ReasonLevel,
		reason == hizov1.ReasonKeyExhausted:
		e.Status = http.StatusServiceUnavailable
	case code == codes.Internal, code == codes.Unknown:
		e.Status = http.StatusInternalServerError
	}
	return e
}

// The number of times that the `Mutate` function retries a write whose outcome is unknown, and the
// pause between attempts.
const (
	maxRetries = 3
	retryPause = 100 * time.Millisecond
)

// Mutate calls a mutating RPC with a new request ID. If the outcome is unknown, it retries with the
// same ID, so that the change is applied at most once. If all retries fail, the change may still
// have taken effect. In that case Mutate returns HTTP 409, which Vault clients do not retry.
func Mutate[In, Out any](
	ctx context.Context, call func(context.Context, In, ...grpc.CallOption) (Out, error), in In,
) (Out, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, hizov1.MetaRequestID, requestid.New())
	out, err := call(ctx, in)
	if err == nil || !isOutcomeUnknown(err) {
		return out, err
	}
	for n := 0; n < maxRetries && ctx.Err() == nil; n++ {
		time.Sleep(retryPause)
		if out, err = call(ctx, in); err == nil || IsWrongCAS(err) { // in both cases the outcome is now known
			return out, err
		}
	}
	return out, UnknownOutcome()
}

// UnknownOutcome returns the 409 error for a write that may have taken effect.
func UnknownOutcome() *Error {
	return Errorf(http.StatusConflict,
		"outcome unknown: the request might have taken effect; read the current state before you retry")
}

// isOutcomeUnknown reports whether a call may have taken effect despite its error.
func isOutcomeUnknown(err error) bool {
	switch ReasonOf(err) {
	case hizov1.ReasonUnknownOutcome, hizov1.ReasonInternal:
		return true
	case "":
		return ErrorOf(err).Status >= http.StatusInternalServerError
	}
	return false
}
