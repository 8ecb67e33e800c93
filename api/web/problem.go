package web

import (
	"maps"
	"net/http"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
)

var (
	errNoPage    = apierror.NotFound("Page not found.")
	errNoSession = apierror.New(hizov1.ReasonUnauthenticated)
)

// invalid returns an error for bad user input. The message should say how to correct the input.
func invalid(text string) error { return apierror.Newf(hizov1.ReasonInvalid, "%s", text) }

// statusOf converts err to a gRPC status that is safe to show to the user. The status omits the
// text of an unknown error.
func statusOf(err error) *status.Status {
	if st, ok := status.FromError(err); ok {
		return st
	}
	return apierror.From(err).GRPCStatus()
}

// errorMessage returns the message to show for err, or "" for nil.
func errorMessage(err error) string {
	// the default message tells the client to use another node, which a browser cannot do
	if reasonOf(err) == hizov1.ReasonNotLeader {
		return "The leader is changing. If this lasts, no majority of the nodes is running: tell an operator."
	}
	return statusOf(err).Message()
}

func errorInfo(err error) *errdetails.ErrorInfo {
	for _, detail := range statusOf(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok {
			return info
		}
	}
	return nil
}

func reasonOf(err error) string          { return errorInfo(err).GetReason() }
func infoOf(err error) map[string]string { return errorInfo(err).GetMetadata() }

// isTransient reports whether a retry of the request may succeed, possibly at another node.
func isTransient(err error) bool {
	switch reasonOf(err) {
	case hizov1.ReasonNotLeader, hizov1.ReasonUnknownOutcome, hizov1.ReasonSuperseded, hizov1.ReasonShutdown,
		hizov1.ReasonBehind,
		hizov1.ReasonOverloaded, hizov1.ReasonCanceled:
		return true
	case hizov1.ReasonSealed:
		// A sealed node is a transient error if no user sealed the cluster, because the nodes may
		// be about to auto-unseal.
		return infoOf(err)[hizov1.InfoSealedBy] == ""
	}
	return statusOf(err).Code() == codes.DeadlineExceeded
}

// problemView is the data of the error page.
type problemView struct {
	Err    error
	Advice string
}

// fail writes an error response.
func (r *request) fail(err error) {
	err = apierror.Elide(err, slices.Concat(slices.Collect(maps.Values(r.Form))...))
	if isTransient(err) {
		// Make the browser reconnect, because only new connections are forwarded to the current
		// leader.
		r.w.Header().Set("Connection", "close")
	}
	if _, fromService := status.FromError(err); !fromService && reasonOf(err) == hizov1.ReasonInternal {
		r.h.Logger.Error("a web UI request failed", "route", r.Pattern, "error", err)
	}
	if r.wantsJSON() {
		r.writeReply(replyTo(err))
		return
	}
	code, title, advice := describeError(err)
	switch {
	case isTransient(err) && r.Method == http.MethodPost:
		advice = "Reload this page to send the form again. It takes effect once, however often you send it."
	case isTransient(err) && r.URL.Path == "/cluster":
		advice += " " + r.noQuorumAdvice()
	case isTransient(err) && r.h.screens[r.URL.Path].load != nil:
		r.w.Header().Set("Refresh", "2")
		advice = "This page tries again by itself."
		if r.URL.Path == "/" {
			advice += " " + r.noQuorumAdvice()
		}
	case r.Method == http.MethodPost && code == http.StatusBadRequest:
		advice = "Go back to the form and correct it."
	}
	if r.writePage(code, "failed", page{Title: title, Data: problemView{err, advice}}) != nil {
		http.Error(r.w, title, code)
	}
}

func replyTo(err error) reply {
	if r := reasonOf(err); r == hizov1.ReasonUnauthenticated {
		return reply{
			Problem: "Your session has ended. Log in again in another tab: what you have typed here stays.", Reason: r,
		}
	}
	return reply{Problem: errorMessage(err), Reason: reasonOf(err), Again: isTransient(err)}
}

func describeError(err error) (code int, title, advice string) {
	switch c := statusOf(err).Code(); {
	case isTransient(err), c == codes.Unavailable:
		return http.StatusServiceUnavailable, "The cluster is unavailable", "Reload this page in a moment."
	case c == codes.Unauthenticated:
		return http.StatusForbidden, "You are not logged in", "Log in, and try again."
	case c == codes.PermissionDenied:
		return http.StatusForbidden, "Not allowed", "A SecurityEngineer can grant what is missing."
	case c == codes.NotFound:
		return http.StatusNotFound, "Not found", "Check the name, or search for a part of it."
	case c == codes.ResourceExhausted:
		return http.StatusTooManyRequests, "A limit is reached", "Try again in a moment."
	case c == codes.Internal, c == codes.Unknown:
		return http.StatusInternalServerError, "The node has failed", "An operator finds the cause in the node's log."
	}
	return http.StatusBadRequest, "That did not work", "Check the address."
}
