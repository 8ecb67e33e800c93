package client

import (
	"errors"

	"github.com/hizo/hizo/api/hizov1"
)

// IsDenial reports whether err means that access is denied. The caller must then stop serving the
// secret values that it requested, and discard its copies. ErrNoToken is a denial. So is every
// *Error for which IsOutage is false, even one whose reason this package does not know.
func IsDenial(err error) bool {
	if e, ok := errors.AsType[*Error](err); ok {
		return !IsOutage(e)
	}
	return errors.Is(err, ErrNoToken)
}

// IsOutage reports whether err means that the cluster was unreachable or could not serve the
// request. An outage does not revoke access, so the caller may keep using secret values that it
// fetched earlier. A change may still have taken effect: see UnknownOutcomeError.
//
// The Python package has the same list of outage reasons (api/python/src/hizo/_errors.py).
func IsOutage(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		_, unreachable := errors.AsType[*ConnectError](err) // last attempt of an UnknownOutcomeError
		return unreachable
	}
	switch e.Reason {
	case "", ReasonUnreachable, ReasonTimeout, hizov1.ReasonNotLeader, hizov1.ReasonSealed,
		hizov1.ReasonNotInitialized, hizov1.ReasonBehind, hizov1.ReasonShutdown, hizov1.ReasonCanceled,
		hizov1.ReasonUnknownOutcome, hizov1.ReasonResponseLost, hizov1.ReasonSuperseded, hizov1.ReasonConflict,
		hizov1.ReasonRequestReused, hizov1.ReasonRequestExpired, hizov1.ReasonRateLimited, hizov1.ReasonOverloaded,
		hizov1.ReasonLimit, hizov1.ReasonKeyExhausted, hizov1.ReasonLevel, hizov1.ReasonClockSkew,
		hizov1.ReasonDiskFull, hizov1.ReasonTarget, hizov1.ReasonBackup, hizov1.ReasonLeadershipTransfer,
		hizov1.ReasonInternal:
		return true
	}
	return false
}

// DiscardToken reports whether err means that the cluster has rejected the client's token. If so,
// it also calls Config.DiscardToken, if that is set.
func (c *Client) DiscardToken(err error) bool {
	rejected := IsReason(err, hizov1.ReasonUnauthenticated)
	if rejected && c.cfg.DiscardToken != nil {
		c.cfg.DiscardToken()
	}
	return rejected
}
