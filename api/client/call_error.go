package client

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/hizov1"
)

// finalError returns the error to report after the cluster has rejected a call with e. If an
// earlier attempt of the call may have changed the cluster's state, it returns an
// *UnknownOutcomeError. Otherwise it returns e.
func (k *call) finalError(e *Error) error {
	if k.unknown && isMutation(k.method) {
		return k.giveUpError(e)
	}
	return e
}

func (k *call) unreachableError(cause error) error {
	return &Error{
		Reason: ReasonUnreachable, Code: codes.Unavailable, cause: errors.Join(cause, k.last),
		Message: fmt.Sprintf("no node could be reached (last tried: %v): check that the nodes are running, and that these are their addresses for clients, not for peers", k.last),
	}
}

// giveUpError returns the error of a call that stops without a definitive response from the
// cluster.
func (k *call) giveUpError(cause error) error {
	if k.last == nil {
		k.last = cause
	}
	switch {
	case k.unknown && isMutation(k.method):
		return &UnknownOutcomeError{Method: k.method, RequestID: k.id, Attempts: k.attempts, Err: k.last, cause: cause}
	case !k.reached && !errors.Is(cause, context.Canceled) && k.attempts > 0:
		return k.unreachableError(cause)
	}
	e, ok := errors.AsType[*Error](k.last)
	_, away := errors.AsType[*ConnectError](k.last)
	cut := ok && e.Code == codes.DeadlineExceeded // the deadline passed during an attempt
	barrier := k.leaderUnreachableError()
	if k.notLeader != nil && (away || barrier != nil || cut && k.notLeader.Metadata[hizov1.InfoLeaderAddr] == "") {
		e, ok = k.notLeader, true // "no leader" is more helpful than the error of the last node tried
	}
	if ok && e.Reason == hizov1.ReasonNotLeader && barrier == nil && k.awaitsLeader() {
		return &Error{
			Reason: ReasonTimeout, Code: codeOf(cause), cause: cause,
			Message: fmt.Sprintf("the leader %s did not respond in time: it is overloaded or hangs, or the network to it is slow or blocked; try again, or allow more time",
				e.Metadata[hizov1.InfoLeaderAddr]),
		}
	}
	if ok && classifyError(e) != ambiguous {
		if e.Reason == hizov1.ReasonNotLeader {
			e.Message = fmt.Sprintf("the cluster has no leader that can be reached (%d attempts, the last at %s): check that a majority of the nodes is running and that they can reach each other", k.attempts, e.Node)
			if barrier != nil {
				e = barrier
			}
			e = k.sealedOr(e)
		}
		e.cause = errors.Join(cause, e.cause)
		return e
	}
	return &Error{
		Reason: ReasonTimeout, Code: codeOf(cause), cause: errors.Join(cause, k.last),
		Message: fmt.Sprintf("no response in time after %d attempts (last: %v): try again, or allow more time",
			k.attempts, k.last),
	}
}

// sealedOr returns the error of a node that reported that it is sealed, or e if there is none. A
// sealed node says more about the cluster than a missing leader, or a node that has not joined.
func (k *call) sealedOr(e *Error) *Error {
	if e.Reason == hizov1.ReasonSealed {
		return e
	}
	for _, rejection := range k.rejected {
		if rejection.Reason == hizov1.ReasonSealed {
			return rejection
		}
	}
	return e
}

// codeOf returns the gRPC status code for a context error.
func codeOf(cause error) codes.Code {
	if errors.Is(cause, context.Canceled) {
		return codes.Canceled
	}
	return codes.DeadlineExceeded
}

// awaitsLeader reports whether the call was still waiting for a leader that may just be slow. That
// is the case if a node redirected the call to a leader, and that leader has not yet failed or sent
// a redirect of its own.
func (k *call) awaitsLeader() bool {
	if k.notLeader == nil || k.c.pinned {
		return false
	}
	leader := k.notLeader.Metadata[hizov1.InfoLeaderAddr]
	addrs := k.c.addresses(leader)
	return len(addrs) > 0 && !slices.Contains(k.gone, leader) &&
		!slices.ContainsFunc(addrs, func(a string) bool { return k.redirected[a] })
}

// leaderUnreachableError returns an error that explains why the client cannot connect to the leader
// named in the last redirect. It returns nil if the cause is not known.
func (k *call) leaderUnreachableError() *Error {
	if k.notLeader == nil {
		return nil
	}
	leader := k.notLeader.Metadata[hizov1.InfoLeaderAddr]
	for _, addr := range k.c.addresses(leader) {
		if rejection := k.rejected[addr]; rejection != nil {
			return rejection
		}
		if why := k.unreachable[addr]; why != nil {
			e := *k.notLeader
			e.Message = fmt.Sprintf("%s says that %s is the leader, which can't be reached (%v): if that node is down, a majority of the nodes must be running to elect another; if it is running, correct its address for clients (clients.advertise)", e.Node, leader, why)
			return &e
		}
	}
	return nil
}
