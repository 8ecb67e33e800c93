// Package sockapi holds the JSON messages of the sockets of `hizo agent` and `hizo run`.
package sockapi

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"
	"unicode/utf8"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// WriteTimeout disconnects a client that does not read its response.
const WriteTimeout = 10 * time.Second

// Reply writes a JSON response. It can block until the client reads, so the caller must not hold a
// lock.
func Reply(w http.ResponseWriter, code int, a any) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(WriteTimeout))
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(a) // encoding fails only if the client has disconnected
}

// Encoded is the JSON representation of a value.
type Encoded struct {
	Value    string `json:"value"`
	Encoding string `json:"encoding"`
}

// Encode returns UTF-8 as it is, and other bytes in base64.
func Encode(value []byte) Encoded {
	if utf8.Valid(value) {
		return Encoded{string(value), "utf-8"}
	}
	return Encoded{base64.StdEncoding.EncodeToString(value), "base64"}
}

// Invalid returns the error for a malformed request.
func Invalid(format string, args ...any) error {
	return &client.Error{Reason: hizov1.ReasonInvalid, Message: fmt.Sprintf(format, args...)}
}

// Denied returns the error for a request that is not allowed.
func Denied(format string, args ...any) error {
	return &client.Error{Reason: hizov1.ReasonPermissionDenied, Message: fmt.Sprintf(format, args...)}
}

// Fail responds with an error and its reason.
func Fail(w http.ResponseWriter, err error) {
	reason := client.ReasonUnreachable
	if e, ok := errors.AsType[*client.Error](err); ok {
		reason = cmp.Or(e.Reason, reason)
	} else if client.IsDenial(err) {
		reason = hizov1.ReasonUnauthenticated
	}
	Reply(w, statusOf(reason), map[string]string{"error": err.Error(), "reason": reason})
}

// statusOf returns the HTTP status for an error reason. It returns 503 only for an outage.
func statusOf(reason string) int {
	switch reason {
	case hizov1.ReasonInvalid, hizov1.ReasonLimit, hizov1.ReasonTooLarge:
		return http.StatusBadRequest
	case hizov1.ReasonNotFound, hizov1.ReasonDeleted, hizov1.ReasonDestroyed:
		return http.StatusNotFound
	case hizov1.ReasonConflict:
		return http.StatusConflict
	}
	if client.IsDenial(&client.Error{Reason: reason}) {
		return http.StatusForbidden
	}
	return http.StatusServiceUnavailable
}
