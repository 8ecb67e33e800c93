package client

import (
	"errors"

	"github.com/hizo/hizo/api/hizov1"
)

// IsDenial reports whether err means that the caller must stop serving the values that it asked
// for, and discard its copies. That is so if the caller has no token (ErrNoToken), and for every
// *Error that is not an outage, including one with a reason that this package does not know.
func IsDenial(err error) bool {
	if e, ok := errors.AsType[*Error](err); ok {
		return !IsOutage(e)
	}
	return errors.Is(err, ErrNoToken)
}

// IsOutage reports whether err is an *Error that says nothing about the caller's access: the
// cluster was unreachable or could not serve the request. Values fetched earlier may stay in use.
//
// The Python package has the same list (api/python/src/hizo/_errors.py).
func IsOutage(err error) bool {
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return false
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

// DiscardToken calls Config.DiscardToken if err means that the cluster has rejected the token, and
// reports whether err means that.
func (c *Client) DiscardToken(err error) bool {
	rejected := IsReason(err, hizov1.ReasonUnauthenticated)
	if rejected && c.cfg.DiscardToken != nil {
		c.cfg.DiscardToken()
	}
	return rejected
}
