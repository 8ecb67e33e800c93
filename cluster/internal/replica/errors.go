package replica

import (
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/fsm"
)

var (
	// ErrSealed means that this node does not have the cluster's encryption keys in memory.
	ErrSealed = errors.New("this node is sealed: enter key holders' shares (hizo cluster unseal), or wait until enough other nodes run to unseal it")
	// ErrNotInitialized means that this node belongs to no cluster yet.
	ErrNotInitialized = errors.New("the cluster is not initialized: run hizo cluster init")
	// ErrAlreadyInitialized means that an init, join or restore was rejected because the node
	// already belongs to a cluster.
	ErrAlreadyInitialized = errors.New("this node already belongs to a cluster: nothing was changed")
	// ErrOverloaded means that too many records wait to be committed. Nothing was proposed.
	ErrOverloaded = errors.New("too many requests are waiting to be committed: try again later")
	// ErrTooLarge means that a record is too large for an entry of the log.
	ErrTooLarge = errors.New("the request is larger than one log record may be (1 MiB)")
	// ErrClockSkew means that the clock of this leader is wrong. Nothing was proposed.
	ErrClockSkew = errors.New("this leader's clock differs by more than 2 s from the clocks of a majority: check time synchronization on this node")
	// ErrShutdown means that this node is stopping. Nothing was proposed.
	ErrShutdown = errors.New("this node is shutting down: ask another node")
	// ErrCommand means that an encoded record cannot be decoded, which indicates a bug.
	ErrCommand = errors.New("the encoded command cannot be decoded; please report this as a bug")
	// ErrNotAllowed means that an RPC from another node was denied, for example because that node
	// is not a member, is unapproved or is quarantined.
	ErrNotAllowed = errors.New("permission denied: this member is not allowed to do that")
	// ErrJoinToken means that a join token was rejected. The wrapping error says why.
	ErrJoinToken = errors.New("the join token does not admit this node: ask for a new one (hizo cluster join-token)")
	// ErrUnknownMember means that there is no such member.
	ErrUnknownMember = errors.New("no such member: see hizo cluster members")
	// ErrNoNodeShares means that nodes cannot unseal each other, because they hold no shares of the
	// root key yet.
	ErrNoNodeShares = errors.New(
		"nodes cannot unseal each other yet, which takes three voters: key holders have to unseal")
	// ErrCheckpoint means that this node declined to sign a checkpoint of the audit log.
	ErrCheckpoint = errors.New("checkpoint rejected")
)

// LeaderInfo is the ID of the leader, and its address for clients.
type LeaderInfo struct{ ID, ClientAddr string }

// NotLeaderError means that nothing was proposed, because this node does not lead. Leader is empty
// if no leader is known.
type NotLeaderError struct{ Leader LeaderInfo }

func (e *NotLeaderError) Error() string {
	if e.Leader.ID == "" {
		return "this node does not lead, and no leader is known now: try again, or try another node"
	}
	return fmt.Sprintf("this node does not lead: ask %s at %s", e.Leader.ID, e.Leader.ClientAddr)
}

// UnknownOutcomeError means that a record was proposed, and may or may not be committed. A retry
// with the same request id takes effect only once.
type UnknownOutcomeError struct{ Err error }

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("the outcome is unknown (%v): retry with the same request id", e.Err)
}

func (e *UnknownOutcomeError) Unwrap() error { return e.Err }

// proposalError translates the error of Raft's ApplyLog. Only the three errors listed below
// guarantee that Raft did not append the entry. Any other error leaves the outcome unknown. This
// includes raft.ErrAbortedByRestore, because the snapshot restore may still fail and leave the
// entry in the log.
func proposalError(err error, leader func() LeaderInfo) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader),
		errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return &NotLeaderError{Leader: leader()}
	}
	return &UnknownOutcomeError{Err: err}
}

// CodeError means that the state machine rejected a record that this node proposed on its own
// behalf.
type CodeError struct {
	Code    fsm.Code
	Changed string
}

func (e *CodeError) Error() string {
	if e.Changed != "" {
		return fmt.Sprintf("the cluster rejected: code %d, %s changed", e.Code, e.Changed)
	}
	return fmt.Sprintf("the cluster rejected: code %d", e.Code)
}

// Is makes errors.Is match fsm.CodeDenied with ErrNotAllowed, and fsm.CodeSealed with ErrSealed.
func (e *CodeError) Is(target error) bool {
	switch target {
	case ErrNotAllowed:
		return e.Code == fsm.CodeDenied
	case ErrSealed:
		return e.Code == fsm.CodeSealed
	}
	return false
}

func ResultError(result fsm.Result) error {
	if result.Code == fsm.CodeOK {
		return nil
	}
	return &CodeError{Code: result.Code, Changed: result.Changed}
}

// ErrTooOld means that this node's build does not support the cluster's feature level.
var ErrTooOld = errors.New(
	"this hizod is older than the cluster's feature level: install the hizod that the other nodes run")
