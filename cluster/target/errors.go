package target

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// Step names a kind of target and a rotation step, such as "postgresql" and "apply". Its methods
// build errors that carry both names.
type Step struct{ Kind, Name string }

// Permanent returns an error that wraps ErrPermanent: retries would fail until an operator fixes
// the cause.
func (s Step) Permanent(format string, args ...any) error {
	return &Error{Kind: s.Kind, Step: s.Name, Message: fmt.Sprintf(format, args...), Err: ErrPermanent}
}

// Transient returns an error that wraps err, which may be nil. The failed step is normally retried.
// It is not retried if err itself wraps ErrPermanent.
func (s Step) Transient(err error, format string, args ...any) error {
	return &Error{Kind: s.Kind, Step: s.Name, Message: fmt.Sprintf(format, args...), Err: err}
}

// errNotConnected marks a call that ended before the server accepted the TCP connection.
var errNotConnected = errors.New("no TCP connection")

// NetworkError describes a failed connection. It quotes the text of err only if err is a dial
// error, because other errors could contain transferred data.
func (s Step) NetworkError(ctx context.Context, a Address, err error) error {
	var (
		unknown x509.UnknownAuthorityError
		host    x509.HostnameError
		invalid x509.CertificateInvalidError
		cert    *tls.CertificateVerificationError
		op      *net.OpError
		dns     *net.DNSError
	)
	switch {
	case ctx.Err() != nil && errors.As(err, &op) && op.Op == "dial" && !errors.As(err, &dns):
		return s.Transient(errors.Join(ctx.Err(), errNotConnected), "%s does not respond in time", a)
	case ctx.Err() != nil:
		return s.Transient(ctx.Err(), "%s does not respond in time", a)
	case errors.Is(err, outbound.ErrTooLarge):
		return s.Transient(nil, "%s: %v", a, outbound.ErrTooLarge)
	case errors.Is(err, outbound.ErrBusy):
		return s.Transient(nil, "%s: %v", a, outbound.ErrBusy)
	case errors.As(err, &unknown), errors.As(err, &host), errors.As(err, &invalid), errors.As(err, &cert):
		return s.Transient(nil,
			"the certificate of %s is not accepted: set option ca to the certificate of its authority, and option server_name to the name in it", a)
	case errors.As(err, &op) && op.Op == "dial":
		if proxy, ok := errors.AsType[*outbound.ProxyError](op); ok {
			return s.Transient(proxy, "%v", op) // for IsBlocked
		}
		var mark error
		if errors.As(err, &dns) && !dns.IsNotFound || outbound.IsUnresolved(err) {
			mark = ErrSkipped // the resolver has failed, so the server could be running
		}
		if denied, ok := errors.AsType[*outbound.NotAllowedError](op); ok {
			return s.Transient(errors.Join(denied, mark), "%v", denied)
		}
		return s.Transient(mark, "%v", op)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return s.Transient(nil, "%s does not respond in time", a)
	}
	return s.Transient(nil, "the connection to %s broke", a)
}

// serverUnreachable matches the outbound.ProxyError messages which mean that the proxy tried to
// connect to the server and failed: HTTP status 502 to 504, or SOCKS reply 3 to 6 (RFC 1928,
// section 6).
var serverUnreachable = regexp.MustCompile(
	`: (status 50[234]|unknown error (network unreachable|host unreachable|connection \w+|TTL expired));`)

// IsBlocked reports whether a connection failed before it could reach the server: the vault's
// allowlist or a forward proxy rejected it, or the proxy is unreachable. In these cases the server
// may be running, so callers must not treat it as down and skip it. err is a dial error or the
// result of NetworkError.
func IsBlocked(err error) bool {
	if _, ok := errors.AsType[*outbound.NotAllowedError](err); ok {
		return true
	}
	proxy, ok := errors.AsType[*outbound.ProxyError](err)
	return ok && !serverUnreachable.MatchString(proxy.Error())
}

// IsRejected reports whether err wraps ErrRejected. A rejected login is not always permanent: the
// administrator's password may be in the middle of its own rotation.
func IsRejected(err error) bool { return errors.Is(err, ErrRejected) }

// PermanentIfRejected marks a rejected login as a permanent error, so that the step is not retried
// indefinitely. Other errors are returned unchanged.
func PermanentIfRejected(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && IsRejected(err) {
		return &Error{Kind: e.Kind, Step: e.Step, Message: e.Message, Err: errors.Join(ErrPermanent, ErrRejected)}
	}
	return err
}

// IsPermanent reports whether err is marked with ErrPermanent.
func IsPermanent(err error) bool { return errors.Is(err, ErrPermanent) }

// Annotate returns a copy of err, which should be an *Error, with `text` appended to the message.
// The copy also wraps `mark`, an optional sentinel error. Annotate returns nil if err is nil.
func Annotate(err, mark error, text string) error {
	if e, ok := errors.AsType[*Error](err); ok {
		return &Error{Kind: e.Kind, Step: e.Step, Message: e.Message + text, Err: errors.Join(e.Err, mark)}
	}
	return err
}

// Pause waits 10 ms between two polls of a server. It returns an error only if ctx ends.
func Pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(10 * time.Millisecond):
		return nil
	}
}

// ListKinds returns the list of supported target kinds, as text for the error message about an
// unknown kind.
func ListKinds[T any](unknown string, kinds map[string]T) string {
	text := "supported kinds: " + strings.Join(slices.Sorted(maps.Keys(kinds)), ", ")
	compatible := map[string]string{"valkey": "redis", "postgres": "postgresql", "seaweedfs": "s3", "openldap": "ldap"}
	kind := compatible[strings.ToLower(unknown)]
	if _, ok := kinds[kind]; ok {
		text += "; for " + unknown + ", use " + kind
	}
	return text
}
