package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
)

// A follower forwards two kinds of records to the leader:
//
//	commitOwnRecord  its own: it was unsealed, or it releases its share
//	ForwardRecord    audit records of its clients' requests
//
// The follower does not trust the leader's response alone. Before it performs the audited action,
// such as sending its key share to another node, the follower waits until the record appears in its
// own log. The leader's side is in handleForwarded.

// Limits on the records that a member may forward to the leader. The rate limit is measured in
// bytes rather than records, because its purpose is to limit the growth of the Raft log.
const (
	maxForwarded       = 128 << 10 // maximum bytes of a record about a client's request
	maxForwardedOwn    = 4096      // maximum bytes of a record about the member itself
	maxForwardedAudits = 64        // maximum number of audit records in one forwarded command
	maxForwardText     = 16 << 10  // maximum bytes of an audit record's encrypted part
	maxForwardDetail   = 2 << 10   // maximum bytes of an audit record's detail, which can name a pipeline and a group
	forwardMinCost     = 1 << 10   // a smaller record counts as this many bytes toward the rate limit
	forwardRate        = 512 << 10 // bytes per second per member
	forwardBurst       = 2 << 20
)

// viaPrefix marks a forwarded audit record. The leader appends "via=" and the ID of the forwarding
// member to the record's Detail field.
const viaPrefix = "via="

// forwardedActions are the actions for which a member may forward an audit record with the decision
// "allowed". Denials and failures may be forwarded for any action.
var forwardedActions = []string{"watch"}

// errNoRecord means that this node's log lacks a record that the leader reported as committed.
var errNoRecord = errors.New("the leader said that the record is committed, but this node's log does not have it")

// forward sends an encoded command to the leader, and returns once this node has found the
// command's audit records in its own log. It makes one attempt, with a timeout of five seconds.
func (n *Node) forward(ctx context.Context, encoded []byte, principal string, audits []fsm.Audit) (fsm.Result, error) {
	leader := n.replica.Leader().ID
	if leader == "" || leader == n.cfg.ID {
		return fsm.Result{}, &NotLeaderError{}
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	after := n.store.Position().Index
	reply, err := n.peers.Client(leader).Forward(ctx, &peerpb.ForwardRequest{Command: encoded})
	if err != nil {
		err = replica.FromStatusError(err)
		_, rejected := errors.AsType[*replica.RemoteError](err)
		if _, unknown := errors.AsType[*UnknownOutcomeError](err); rejected || unknown {
			return fsm.Result{}, err
		}
		return fsm.Result{}, &UnknownOutcomeError{Err: err} // the connection may have failed after the record arrived
	}
	result := fsm.Result{Code: fsm.Code(reply.Code), Index: reply.Index, Time: reply.Time, Changed: reply.Changed}
	if result.Code != fsm.CodeOK {
		return result, nil
	}
	if err := n.waitForAuditRecords(ctx, after, result, principal, audits); err != nil {
		return fsm.Result{}, &UnknownOutcomeError{Err: err}
	}
	return result, nil
}

// waitForAuditRecords waits until this node has applied the log entry at result.Index, and checks
// that the entry produced all the given audit records. `after` is this node's applied index from
// before the command was forwarded.
func (n *Node) waitForAuditRecords(
	ctx context.Context, after uint64, result fsm.Result, principal string, audits []fsm.Audit,
) error {
	if result.Index <= after {
		return errNoRecord
	}
	if err := n.store.WaitApplied(ctx, result.Index); err != nil {
		return fmt.Errorf("entry %d: %w", result.Index, err)
	}
	missing := slices.Clone(audits)
	for r, err := range n.store.AuditRecordsBackward(0, n.store.AuditSize()) {
		if err != nil {
			return err
		}
		if r.Index < result.Index {
			break
		}
		if r.Index != result.Index || r.Decision == fsm.Allowed && r.Outcome != fsm.CodeOK || r.Principal != principal {
			continue
		}
		missing = slices.DeleteFunc(missing, func(a fsm.Audit) bool {
			return r.Decision == a.Decision && r.Action == a.Action && r.Resource == a.Resource &&
				r.Detail == a.Detail && bytes.Equal(r.Private, a.Private)
		})
		if len(missing) == 0 {
			return nil
		}
	}
	return errNoRecord
}

// commitOwnRecord commits a record about this node through the current leader, and returns the
// record's Raft log index. It retries until ctx is done, even after an unknown outcome, so the
// record must be idempotent.
func (n *Node) commitOwnRecord(ctx context.Context, cmd fsm.Command) (index uint64, err error) {
	const first, maxWait = 20 * time.Millisecond, 500 * time.Millisecond
	encoded, err := replica.EncodeRecord(cmd)
	if err != nil {
		return 0, err
	}
	var last error
	for wait := first; ; wait = min(2*wait, maxWait) {
		var result fsm.Result
		if n.IsLeader() {
			result, err = n.Propose(ctx, cmd)
		} else {
			result, err = n.forward(ctx, encoded, cmd.Principal, cmd.Audits)
		}
		switch {
		case err == nil:
			return result.Index, replica.ResultError(result)
		case errors.Is(err, ErrNotAllowed), errors.Is(err, ErrTooLarge), errors.Is(err, errNoRecord):
			return 0, err
		case ctx.Err() == nil:
			last = err // keep the real cause, not a later context error
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return 0, errors.Join(ctx.Err(), last)
		case <-n.replica.Ctx.Done():
			return 0, ErrShutdown
		}
	}
}

// ForwardRecord commits the audit records of a client request that this node handled. A follower
// forwards them to the leader. cmd.Body must be nil, and each record's confidential fields must
// already be encrypted. A sealed node can forward only failures of unauthenticated requests, such
// as an unseal attempt with a wrong share.
//
// ForwardRecord returns the same errors as Propose. A rejection by the state machine is reported in
// the result, not as an error. Retrying after an *UnknownOutcomeError may log the record twice.
func (n *Node) ForwardRecord(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if n.IsLeader() {
		return n.Propose(ctx, cmd)
	}
	if !n.Initialized() {
		return fsm.Result{}, ErrNotInitialized
	}
	if n.keys.Sealed() && !isAnonymousFailure(cmd) {
		return fsm.Result{}, ErrSealed
	}
	encoded, err := replica.EncodeRecord(cmd)
	if err == nil {
		err = checkForwardable(n.cfg.ID, len(encoded), cmd)
	}
	if err != nil {
		return fsm.Result{}, err
	}
	return n.forward(ctx, encoded, cmd.Principal, markForwarded(cmd.Audits, n.cfg.ID))
}

func isAnonymousFailure(cmd fsm.Command) bool {
	return cmd.Principal == "anonymous" && !slices.ContainsFunc(cmd.Audits, func(a fsm.Audit) bool {
		return a.Decision != fsm.Failed
	})
}

// markForwarded returns a copy of audits with the ID of the forwarding member appended to each
// detail.
func markForwarded(audits []fsm.Audit, from string) []fsm.Audit {
	audits = slices.Clone(audits)
	for i := range audits {
		audits[i].Detail = strings.TrimLeft(audits[i].Detail+" "+viaPrefix+from, " ")
	}
	return audits
}

// checkForwardable returns an error if a member is not allowed to forward this record for a client.
// The leader calls it to enforce the rules, and the member calls it to catch its own bugs early.
func checkForwardable(from string, size int, cmd fsm.Command) error {
	no := func(what string) error { return fmt.Errorf("%s forwards %s: %w", from, what, ErrNotAllowed) }
	kind, name, _ := strings.Cut(cmd.Principal, "/")
	switch {
	case size > maxForwarded:
		return ErrTooLarge
	case cmd.Body != nil:
		return no(fmt.Sprintf("a %T", cmd.Body))
	case cmd.Request != [16]byte{} || len(cmd.Fingerprint) > 0 || cmd.Term != 0:
		return no("a record that changes something")
	case cmd.Principal != "anonymous" && (name == "" || kind != "user" && kind != "workload"):
		return no("a record of " + kind)
	case !isPrintable(cmd.Principal, fsm.MaxName):
		return no("an unreadable principal")
	case len(cmd.Audits) == 0 || len(cmd.Audits) > maxForwardedAudits:
		return no(fmt.Sprintf("%d audits", len(cmd.Audits)))
	}
	for _, a := range cmd.Audits {
		switch {
		case a.Decision < fsm.Allowed || a.Decision > fsm.Failed:
			return no("a record without a decision")
		case a.Decision == fsm.Allowed && !slices.Contains(forwardedActions, a.Action):
			return no("an allowed " + a.Action)
		case a.Action == "" || !isPrintable(a.Action, 64) || !isPrintable(a.Resource, fsm.MaxName) ||
			!isPrintable(a.Detail, maxForwardDetail):
			return no("unreadable text")
		case strings.Contains(a.Detail, viaPrefix):
			return no("a record that names its forwarder")
		case len(a.Policies) > 32 || slices.ContainsFunc(a.Policies, func(p string) bool {
			return !isPrintable(p, 256)
		}):
			return no("unreadable policies")
		case len(a.Private) == 0 || len(a.Private) > maxForwardText:
			return no("an encrypted part of the wrong size")
		}
	}
	return nil
}

func isPrintable(s string, most int) bool {
	return len(s) <= most && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// handleForwarded runs on the leader, and proposes a command that a member forwarded. The audit
// records of a client request are tagged with the member's ID. For a command about the member
// itself, the leader builds the audit record instead of trusting the forwarded one.
func (n *Node) handleForwarded(ctx context.Context, from fsm.Member, size int, cmd fsm.Command) (fsm.Result, error) {
	if !replica.IsTrusted(from) {
		return fsm.Result{}, fmt.Errorf("%s is not approved: %w", from.ID, ErrNotAllowed)
	}
	if !n.IsLeader() {
		return fsm.Result{}, &NotLeaderError{Leader: n.replica.Leader()}
	}
	var err error
	if cmd.Body == nil {
		// Reject the command if this node is sealed, because it then lacks the key to verify the
		// sender's membership.
		if err = checkForwardable(from.ID, size, cmd); err == nil && n.keys.Sealed() {
			err = ErrSealed
		}
		cmd = fsm.Command{Principal: cmd.Principal, Reads: cmd.Reads, Audits: markForwarded(cmd.Audits, from.ID)}
	} else {
		cmd, err = rebuildMemberRecord(from.ID, size, cmd)
	}
	if err == nil {
		err = n.keys.VerifyMember(from)
	}
	if err != nil {
		return fsm.Result{}, err
	}
	return n.Propose(ctx, cmd)
}

// rebuildMemberRecord validates a command that a member forwarded about itself. It returns a new
// command with the same body and a newly built audit record.
func rebuildMemberRecord(from string, size int, cmd fsm.Command) (fsm.Command, error) {
	if size > maxForwardedOwn {
		return fsm.Command{}, ErrTooLarge
	}
	switch b := cmd.Body.(type) {
	case *fsm.ShareRelease:
		if b.Holder != from {
			return fsm.Command{}, fmt.Errorf("%s forwarded the release of a share of %s: %w", from, b.Holder,
				ErrNotAllowed)
		}
		if len(b.Nonce) != keys.ReleaseNonceSize {
			return fsm.Command{}, ErrNotAllowed
		}
		return replica.NodeCommand(from, b, keys.ShareReleaseAudit(*b)), nil
	case *fsm.Unsealed:
		// A member may report its own unsealing. It may report the unsealing of another member only
		// if it sent the root key to that member.
		own := b.Node == from && (b.Method == keys.MethodQuorum || b.Method == keys.MethodKeyHolders)
		if !own && (b.Node == from || b.Method != keys.MethodRootTransfer) {
			return fsm.Command{}, fmt.Errorf("%s forwarded the unsealing of %s: %w", from, b.Node, ErrNotAllowed)
		}
		return replica.NodeCommand(from, b, keys.UnsealAudit(b.Node, b.Method)), nil
	}
	return fsm.Command{}, fmt.Errorf("%s is not allowed to forward a %T: %w", from, cmd.Body, ErrNotAllowed)
}
