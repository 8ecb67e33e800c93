package frame

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"slices"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// ErrNoPage is the error for a URL that names no screen, tab or dialog.
var ErrNoPage = apierror.NotFound("Page not found.")

var errNoSession = apierror.New(hizov1.ReasonUnauthenticated)

// Invalid returns an error for bad user input. The message should say how to correct the input.
func Invalid(text string) error { return apierror.Newf(hizov1.ReasonInvalid, "%s", text) }

// fieldError is an error that the page shows at a field of the form.
type fieldError struct {
	error
	field string
}

func (e fieldError) GRPCStatus() *status.Status { return statusOf(e.error) }

// InvalidField returns an error that marks a field of the form. `field` is the field's name, or
// NAME#INDEX for one of several fields with that name, counted from 0.
func InvalidField(field, text string) error { return fieldError{Invalid(text), field} }

// OnField makes err mark a field of the form, if err says that the input is invalid, or names
// something that is missing or already exists. It returns other errors, and nil, unchanged.
func OnField(field string, err error) error {
	switch statusOf(err).Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists:
		return fieldError{err, field}
	}
	return err
}

// IsDenied reports whether err means that the user lacks a permission.
func IsDenied(err error) bool { return statusOf(err).Code() == codes.PermissionDenied }

// statusOf converts err to a gRPC status that is safe to show to the user. The status omits the
// text of an unknown error.
func statusOf(err error) *status.Status {
	if st, ok := status.FromError(err); ok {
		return st
	}
	return apierror.From(err).GRPCStatus()
}

// ErrorMessage returns the message to show for err, or "" for nil.
func ErrorMessage(err error) string {
	// the default message tells the client to use another node, which a browser cannot do
	if ReasonOf(err) == hizov1.ReasonNotLeader {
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

// ReasonOf returns the reason code of an error, or "" for nil.
func ReasonOf(err error) string { return errorInfo(err).GetReason() }

// InfoOf returns the metadata of an error.
func InfoOf(err error) map[string]string { return errorInfo(err).GetMetadata() }

// IsTransient reports whether a retry of the request may succeed, possibly at another node.
func IsTransient(err error) bool {
	switch ReasonOf(err) {
	case hizov1.ReasonNotLeader, hizov1.ReasonUnknownOutcome, hizov1.ReasonSuperseded, hizov1.ReasonShutdown,
		hizov1.ReasonBehind,
		hizov1.ReasonOverloaded, hizov1.ReasonCanceled:
		return true
	case hizov1.ReasonSealed:
		// A sealed node is a transient error if no user sealed the cluster, because the nodes may
		// be about to auto-unseal.
		return InfoOf(err)[hizov1.InfoSealedBy] == ""
	}
	return statusOf(err).Code() == codes.DeadlineExceeded
}

// problemView is the data of the error page.
type problemView struct {
	Title  string
	Err    error
	Advice string
}

// redact removes text from err that the user entered and that may be a secret. It logs an internal
// error of the web UI, because the page does not show its text.
func (r *Request) redact(err error) error {
	inputs := slices.Concat(slices.Collect(maps.Values(r.Form))...)
	// A service elides its own inputs, but not a field that the form has joined into VAULT/NAME.
	if st, isStatus := status.FromError(err); isStatus {
		elided := st.Proto()
		elided.Message = name.ElideCredentials(elided.Message, inputs)
		return status.ErrorProto(elided)
	}
	err = apierror.Elide(err, inputs)
	if ReasonOf(err) == hizov1.ReasonInternal {
		r.h.logger.Error("a web UI request failed", "route", r.Pattern, "error", err)
	}
	return err
}

// fail writes an error response.
func (r *Request) fail(err error) {
	marked, _ := errors.AsType[fieldError](err)
	if marked.error != nil {
		err = marked.error
	}
	err = r.redact(err)
	if IsTransient(err) {
		// Make the browser reconnect, because only new connections are forwarded to the current
		// leader.
		r.Writer.Header().Set("Connection", "close")
	}
	if r.wantsJSON() {
		out := replyTo(err)
		out.Field = cmp.Or(marked.field, InfoOf(err)[hizov1.InfoField])
		r.writeReply(out)
		return
	}
	code, title, advice := describeError(err)
	switch {
	case IsTransient(err) && r.Method == http.MethodPost:
		advice = "Reload this page to send the form again. It takes effect once, however often you send it."
	case IsTransient(err) && r.URL.Path == "/cluster":
		advice += " " + r.noQuorumAdvice()
	case IsTransient(err) && r.h.screens[r.URL.Path].Load != nil:
		r.Writer.Header().Set("Refresh", "2")
		advice = "This page tries again by itself."
		if r.URL.Path == "/" {
			advice += " " + r.noQuorumAdvice()
		}
	case r.Method == http.MethodPost && code == http.StatusBadRequest:
		advice = "Go back to the form and correct it."
	}
	if r.writePage(code, "failed", Page{Title: title, Data: problemView{title, err, advice}}) != nil {
		http.Error(r.Writer, title, code)
	}
}

func replyTo(err error) reply {
	if r := ReasonOf(err); r == hizov1.ReasonUnauthenticated {
		return reply{
			Problem: "Your session has ended. Log in again in another tab: what you have typed here stays.", Reason: r,
		}
	}
	return reply{Problem: ErrorMessage(err), Reason: ReasonOf(err), Again: IsTransient(err)}
}

func describeError(err error) (code int, title, advice string) {
	switch c := statusOf(err).Code(); {
	case IsTransient(err), c == codes.Unavailable:
		return http.StatusServiceUnavailable, "The cluster is unavailable", "Reload this page in a moment."
	case c == codes.Unauthenticated:
		return http.StatusForbidden, "You are not logged in", "Log in, and try again."
	case c == codes.PermissionDenied:
		return http.StatusForbidden, "Access denied", "Ask a SecurityEngineer for the role or policy that you need."
	case c == codes.NotFound:
		return http.StatusNotFound, "Not found", "Check the name, or search for a part of it."
	case c == codes.ResourceExhausted:
		return http.StatusTooManyRequests, "Limit reached", "Try again in a moment."
	case c == codes.Internal, c == codes.Unknown:
		return http.StatusInternalServerError, "Internal error", "An operator can find the cause in the node's log."
	}
	return http.StatusBadRequest, "Invalid request", "Check the address."
}

// noQuorumAdvice returns the advice to show when there is no leader. It appends this node's status
// warnings, if the node can still authenticate the user.
func (r *Request) noQuorumAdvice() string {
	text := "If this persists, quorum is lost: start the missing nodes. If they are permanently lost, follow docs/operate/disaster-recovery.md."
	status, _ := hizov1.NewClusterServiceClient(r.Conn).Status(r.Ctx, &hizov1.StatusRequest{})
	for _, problem := range status.GetProblems() {
		text += " Node " + problem.GetName() + ": " + problem.GetText()
	}
	for _, warning := range status.GetWarnings() {
		text += " Warning: " + warning + "."
	}
	return text + " The command “hizo cluster status” asks every node."
}
