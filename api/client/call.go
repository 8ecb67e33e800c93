package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/overload"
	"github.com/hizo/hizo/api/requestid"
)

// NewRequestID returns a new ID for a mutation: a UUIDv7 (RFC 9562, section 5.7) in its
// 36-character text form.
func NewRequestID() string { return requestid.New() }

// WithRequestID returns a context whose calls use the given request ID instead of a new one. The ID
// comes from NewRequestID or from UnknownOutcomeError.RequestID. Use it to retry a mutation whose
// outcome is unknown: within 24 hours, the cluster applies the mutation at most once. Never use the
// same ID for different requests.
func WithRequestID(ctx context.Context, id string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, hizov1.MetaRequestID, id)
}

// invoke performs one unary call, with retries.
func (c *Client) invoke(caller context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	k := c.newCall(caller, method)
	if isOnlyCall(args) {
		k.httpConns = map[string]*conn{}
		defer k.closeHTTPConns()
	}
	// Two deadlines apply. searchEnd limits the search for a node that can serve the call, and
	// workEnd limits the whole call.
	searchEnd, workEnd := k.started.Add(c.cfg.Timeout), k.started.Add(c.workTimeout)
	deadline, bounded := caller.Deadline()
	if bounded {
		if workEnd = deadline; !isLongRunning(method) {
			searchEnd = deadline
		}
	}
	search, cancel := context.WithDeadline(caller, searchEnd)
	defer cancel()
	for {
		if err := k.next(search); err != nil {
			return err
		}
		sent, err := c.attempt(caller, search, workEnd, k, args, reply, opts)
		if err == nil {
			c.setLeader(k.current)
			c.openSpareConns(k.current)
			return nil
		}
		// Extend the deadlines if the call was delayed by a busy node's connection queue, by the
		// login rate limit, or by CPU starvation on this machine. A deadline set by the caller is
		// never extended.
		wait, queued := k.rateLimitWait(fromStatus(err, k.current))
		queued = (queued || c.newSilence(c.cfg.SuspectAfter).isOwnFault()) && time.Until(k.queueDeadline) > wait
		queued = (k.awaitTurn(caller) || queued) && !bounded
		if queued {
			workEnd = time.Now().Add(wait + c.workTimeout)
		}
		if queued || k.wasSlow && searchEnd.Before(workEnd) {
			searchEnd = time.Now().Add(min(wait+c.cfg.Timeout, time.Until(workEnd)))
			search, cancel = context.WithDeadline(caller, searchEnd)
			defer cancel()
		}
		if err := k.handleFailure(search, sent, err); err != nil {
			return err
		}
	}
}

// slowAttempt is the duration after which a slow response is blamed on the node itself. It exceeds
// the time for which a healthy node may delay a call while waiting for a leader election.
const slowAttempt = 2 * time.Second

// attempt sends the request to one node, once. The `search` context limits the wait for a
// connection, and `end` is the deadline for the response. attempt gives up earlier only if the
// connection breaks, the node stops responding to pings, or another node becomes the leader. If
// sent is false, the request certainly did not reach the node.
func (c *Client) attempt(
	caller, search context.Context, end time.Time, k *call, args, reply any, opts []grpc.CallOption,
) (sent bool, err error) {
	k.wasSlow = false
	ctx, cancel := context.WithDeadline(caller, end)
	defer cancel()
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	withToken, err := k.outgoing(caller) // may have to log in first, which has its own time limits
	if err != nil {
		return false, err
	}
	md, _ := metadata.FromOutgoingContext(withToken)
	out := metadata.NewOutgoingContext(ctx, md)
	n, err := k.connect(search, false)
	if err != nil {
		return false, err
	}
	defer c.release(n)
	if !sentOnce(k.method) {
		defer k.monitorAttempt(ctx, n, giveUp).Stop()
	}
	if !overload.IsLongPoll(k.method) {
		if c.window.Acquire(ctx) != nil {
			k.noteNewLeader(ctx)
			return false, &ConnectError{Addr: n.addr, Err: errWindowFull}
		}
		defer func() { c.window.Release(err != nil && fromStatus(err, "").Reason == hizov1.ReasonOverloaded) }()
	}
	if c.cfg.Sending != nil {
		c.cfg.Sending(k.method)
	}
	began := time.Now()
	header, err := n.invoke(out, k, args, reply, opts)
	c.notice(header)
	if err != nil {
		if bad := unsendable(args, err); bad != nil {
			return false, bad
		}
		k.noteNewLeader(ctx)
		k.wasSlow = time.Since(began) > slowAttempt
	}
	return true, err
}

// errWindowFull means that a call was not sent, because the client has limited its concurrent calls
// to protect an overloaded node.
var errWindowFull = errors.New("the node is overloaded, and earlier calls are still waiting for it")

// notice calls Config.Notice if the response header contains a message for the user.
func (c *Client) notice(header metadata.MD) {
	if text := header.Get(hizov1.MetaNotice); len(text) > 0 && c.cfg.Notice != nil {
		c.cfg.Notice(text[0])
	}
}

// call holds the state of one RPC across all its retries.
type call struct {
	c         *Client
	method    string
	id        string
	started   time.Time
	attempts  int
	current   string // address of the current attempt; the connect method may change it
	reached   bool   // true once any node has responded or may have received the request
	unknown   bool   // true if an earlier attempt may have changed the cluster's state
	wasSlow   bool   // true if the last attempt was sent, and failed after more than slowAttempt
	last      error
	notLeader *Error // the last NOT_LEADER response; reported if no leader is found

	httpConns     map[string]*conn // the call's own connections by address; nil if it uses gRPC
	queued        *conn            // the last attempt's connection, while a busy node keeps it in a queue
	queueDeadline time.Time        // when the call gives up waiting in the queues of busy nodes

	affinity  *affinity // preferred order of nodes; nil if only the leader can serve the call
	hint      string    // leader address from the last response
	found     string    // address of a newly discovered leader, which is tried next
	selfNamed bool      // true if a node has redirected the call to itself since the last backoff
	responded bool      // true if any node has responded since the last backoff
	// `gone` lists the nodes that were unreachable or broke the connection, possibly including the
	// leader.
	gone  []string
	tried map[string]bool // addresses tried since the last backoff
	round int             // number of backoffs so far
	wait  time.Duration   // retry delay that the server requested
	// `rejected` maps node addresses to the non-retryable errors that those nodes returned.
	rejected    map[string]*Error
	unreachable map[string]*ConnectError // connection errors, by node address
	redirected  map[string]bool          // addresses of the nodes that have sent the call elsewhere
}

func (c *Client) newCall(ctx context.Context, method string) *call {
	k := &call{
		c: c, method: method, started: time.Now(), tried: map[string]bool{}, rejected: map[string]*Error{},
		unreachable: map[string]*ConnectError{}, redirected: map[string]bool{},
	}
	k.queueDeadline = k.started.Add(c.cfg.QueueTimeout)
	if md, ok := metadata.FromOutgoingContext(ctx); ok {
		if ids := md.Get(hizov1.MetaRequestID); len(ids) > 0 {
			k.id = ids[len(ids)-1]
		}
	}
	if k.id == "" {
		k.id = NewRequestID()
	}
	if allowsFollower(method) {
		k.affinity = affinityOf(ctx)
	}
	return k
}

// outgoing returns a context with the request ID and the token as gRPC metadata.
func (k *call) outgoing(ctx context.Context) (context.Context, error) {
	md, ok := metadata.FromOutgoingContext(ctx) // returns a copy
	if !ok {
		md = metadata.MD{}
	}
	md.Set(hizov1.MetaRequestID, k.id)
	if isMutation(k.method) {
		// Send a timestamp that increases with each retry, so that the server can tell a delayed
		// request from a newer retry. It is derived from the monotonic clock, because the wall
		// clock may be set back.
		md.Set(hizov1.MetaAttempt, strconv.FormatInt(k.started.Add(time.Since(k.started)).UnixMicro(), 10))
	}
	if k.c.cfg.Pipeline != "" {
		md.Set(hizov1.MetaPipeline, k.c.cfg.Pipeline)
	}
	if len(k.gone) > 0 {
		md.Set(hizov1.MetaLeaderGone, k.gone...)
	}
	if k.c.cfg.Token != nil && hizov1.NeedsToken(k.method) {
		token, err := k.c.CurrentToken(ctx)
		switch {
		case err == nil:
			md.Set(hizov1.MetaAuthorization, "Bearer "+token)
		case !tokenOptional(k.method):
			return nil, err
		}
	}
	return metadata.NewOutgoingContext(ctx, md), nil
}

// next sets k.current to the address for the next attempt. If all addresses have been tried, it
// backs off first.
func (k *call) next(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return k.giveUpError(err)
	}
	// Check the deadline directly, because the context's timer may fire late on a busy machine.
	// Without this check, attempts after the deadline would fail at once and be retried in a tight
	// loop.
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		return k.giveUpError(context.DeadlineExceeded)
	}
	if k.c.refresh(false) {
		k.c.awaitNames(ctx)
	}
	addr := k.choose()
	if addr == "" {
		if err := k.backOff(ctx); err != nil {
			return k.giveUpError(err)
		}
		if len(k.gone) > 0 {
			k.c.refresh(true)
			if !k.responded {
				// No node responded, so the nodes may have new IP addresses. Wait for the DNS
				// lookups.
				limited, cancel := context.WithTimeout(ctx, lookupWait)
				k.c.awaitLookups(limited, func() bool { return false })
				cancel()
			}
		}
		if h := k.notLeader; h != nil && h.Metadata[hizov1.InfoLeaderAddr] != "" && k.isOnlyReachable(h.Node) {
			k.c.replaceConn(h.Node)
			k.closeHTTPConns()
		}
		clear(k.tried)
		k.selfNamed, k.responded = false, false
		if addr = k.choose(); addr == "" {
			return k.giveUpError(errClosed) // can't happen: a client always has addresses
		}
	}
	k.hint, k.found = "", ""
	k.tried[addr] = true
	k.current = addr
	k.attempts++
	return nil
}

// isOnlyReachable reports whether addr is the only address that the client can reach, for example
// behind a load balancer. In that case, a new connection to addr may be routed to the leader.
func (k *call) isOnlyReachable(addr string) bool {
	return !k.c.pinned && !slices.ContainsFunc(k.candidates(), func(a string) bool {
		return a != addr && !k.c.suspended(a)
	})
}

// choose returns an address that has not been tried since the last backoff, or "" if there is none.
// It prefers, in this order: a leader that was just discovered or named in a response, the last
// known leader, other nodes, and nodes that failed recently.
func (k *call) choose() string {
	if k.found != "" {
		return k.found
	}
	for _, a := range slices.Concat(k.c.addresses(k.hint), k.candidates()) {
		if !k.tried[a] {
			return a
		}
	}
	return ""
}

func (k *call) candidates() []string {
	if k.affinity != nil {
		return k.c.ranked(k.affinity.seed)
	}
	return k.c.candidates()
}

// backOff waits a random time, whose upper limit doubles each time.
func (k *call) backOff(ctx context.Context) error {
	most := min(k.c.cfg.BackoffMax, k.c.cfg.BackoffBase<<min(k.round, 20))
	d := max(rand.N(most)+1, k.wait)
	k.round, k.wait = k.round+1, 0
	if !sleep(ctx, d) {
		return ctx.Err()
	}
	return nil
}

// handleFailure handles a failed attempt. It returns nil if the call should be retried, and
// otherwise the error to return to the caller.
func (k *call) handleFailure(ctx context.Context, sent bool, err error) error {
	addr := k.current
	if !sent {
		return k.handleNotSent(ctx, addr, err)
	}
	k.reached = true
	e := fromStatus(err, addr)
	k.last = e
	if k.wasSlow {
		k.notLeader = nil // an earlier election is no longer the cause of the delay
		if e.Code == codes.DeadlineExceeded {
			e.Message = fmt.Sprintf("%s did not finish the request within %v: the node is overloaded or hangs, or the network is slow",
				addr, time.Since(k.started).Round(time.Second))
		}
	}
	v := classifyError(e)
	delete(k.rejected, addr)
	delete(k.unreachable, addr)
	// the caller canceled the call, so the node is not at fault
	if v == ambiguous && errors.Is(ctx.Err(), context.Canceled) {
		k.unknown = true
		return k.giveUpError(ctx.Err())
	}
	if v == ambiguous && e.Reason == "" || e.Reason == hizov1.ReasonShutdown {
		k.c.suspend(addr)
		k.markGone(k.c.nameOf(addr))
	} else {
		k.markResponsive(addr)
	}
	switch v {
	case final:
		if k.unknown && isMutation(k.method) && precedesDeduplication(e.Reason) {
			return k.giveUpError(e)
		}
		if k.affinity == nil {
			k.c.setLeader(addr)
		}
		return e
	case tryOtherNode:
		if k.affinity != nil && e.Reason == hizov1.ReasonBehind {
			k.affinity.rejected = true
		}
		k.notLeader, k.redirected[addr] = e, true
		k.c.forgetLeader(addr)
		k.followLeaderHint(e.Metadata[hizov1.InfoLeaderAddr])
	case retryLater:
		wait := e.retryAfter()
		full := e.Reason == hizov1.ReasonOverloaded || e.Reason == hizov1.ReasonRateLimited
		if other := k.choose(); full && k.affinity != nil && other != "" && !k.c.suspended(other) {
			k.wait, k.affinity.rejected = max(k.wait, min(wait, k.c.cfg.BackoffMax)), true
			break // any node can serve this call, and the next one may have room
		}
		_, queued := k.rateLimitWait(e)
		noWait := wait > k.c.cfg.BackoffMax && !queued || k.c.cfg.FailOnRateLimit && e.Reason == hizov1.ReasonRateLimited
		if deadline, ok := ctx.Deadline(); noWait || ok && time.Until(deadline) <= wait {
			return k.finalError(e) // the server's retry delay is too long to wait for
		}
		k.wait, k.notLeader = max(k.wait, wait), nil
		// Mark all nodes as tried, which forces a backoff before the retry. Other nodes would
		// redirect a call for the leader to the node that just asked for a delay.
		for _, a := range k.candidates() {
			k.tried[a] = true
		}
	case nodeUnusable:
		k.c.forgetLeader(addr)
		k.rejected[addr] = e
		if e := k.sealedOr(e); k.allRejected() && !k.mayUnseal(e) {
			return k.finalError(e)
		}
	case ambiguous:
		k.unknown = true
		k.c.forgetLeader(addr)
		if sentOnce(k.method) {
			return k.giveUpError(e)
		}
	}
	k.log(ctx, addr, e.Reason, e.Code.String())
	return nil
}

// rateLimitWait returns the retry delay that the server requested in e, and whether the call may
// wait that long under Config.QueueTimeout. The second result is true if e is a rate limit error
// and the RPC is one that a job needs in order to start (see startsJob).
func (k *call) rateLimitWait(e *Error) (time.Duration, bool) {
	return e.retryAfter(), e.Reason == hizov1.ReasonRateLimited && startsJob(k.method)
}

func startsJob(method string) bool {
	return method == hizov1.LeaseService_Issue_FullMethodName ||
		isLogin(method) && method != hizov1.AuthService_Login_FullMethodName
}

func isLogin(method string) bool {
	return method == hizov1.SecretService_Start_FullMethodName || strings.HasPrefix(method, "/hizo.v1.AuthService/Login")
}

// handleNotSent handles an attempt whose request was certainly not sent.
func (k *call) handleNotSent(ctx context.Context, addr string, err error) error {
	ce, ok := errors.AsType[*ConnectError](err)
	if !ok {
		k.last = err
		if k.unknown && isMutation(k.method) {
			return k.giveUpError(err)
		}
		return err // a local error, such as a missing token; other nodes would not help
	}
	if errors.Is(ce, errQueued) || errors.Is(ce, errWindowFull) { // the node is busy but alive, so keep waiting for it
		k.last, k.found, k.reached, k.notLeader = ce, cmp.Or(k.found, addr), true, nil
		k.markResponsive(addr)
		return nil
	}
	if ctx.Err() == nil || k.last == nil {
		k.last = ce
	}
	if ctx.Err() == nil {
		k.c.suspend(addr)
	}
	switch {
	case !errors.Is(ce, errSlow):
		k.unreachable[addr] = ce
		k.markGone(k.c.nameOf(addr))
	case ctx.Err() == nil:
		delete(k.unreachable, addr)
	}
	if ce.failedVerification() {
		k.rejected[addr] = &Error{
			Reason: ReasonUnreachable, Code: codes.Unavailable, Node: addr, cause: ce,
			Message: fmt.Sprintf("%v: %s", ce, ce.verificationAdvice()),
		}
		if e := k.sealedOr(k.rejected[addr]); k.allRejected() && !k.mayUnseal(e) {
			return k.finalError(e)
		}
	}
	overloaded := k.c.cfg.QueueTimeout > 0 && ce.suggestsOverload()
	if !k.reached && !overloaded && time.Since(k.started) > k.c.cfg.Patience {
		return k.unreachableError(nil)
	}
	k.log(ctx, addr, ReasonUnreachable, "")
	return nil
}

// mayUnseal reports whether e is a SEALED error that may go away if the call waits. After the whole
// cluster restarts, all nodes are sealed for a moment, until they have exchanged their key shares.
func (k *call) mayUnseal(e *Error) bool {
	return e.Reason == hizov1.ReasonSealed && e.Metadata[hizov1.InfoSealedBy] != hizov1.SealedByCommand &&
		time.Since(k.started) < k.c.cfg.Patience
}

// followLeaderHint takes the leader address from a response, and makes it the next address to try.
func (k *call) followLeaderHint(text string) {
	if !k.c.learnAddress(text) {
		return
	}
	k.hint = text
	// If the node redirected the call to itself, it has just won an election. Retry it once.
	if slices.Contains(k.c.addresses(text), k.current) && !k.selfNamed {
		k.selfNamed, k.found = true, k.current
		return
	}
	if !slices.ContainsFunc(k.c.addresses(text), func(a string) bool { return k.unreachable[a] == nil }) {
		k.markGone(text)
	}
}

// maxGone is the maximum number of unreachable nodes that the client reports to the server in one
// request (see markGone).
const maxGone = 8

// markGone records that a connection to a node was rejected or broke. Later retries of the call
// send the list of unreachable nodes to the server, which may not know yet that the leader is down.
func (k *call) markGone(name string) {
	if !slices.Contains(k.gone, name) && len(k.gone) < maxGone {
		k.gone = append(k.gone, name)
	}
}

// markResponsive records that a node has responded, and removes it from k.gone, the list of
// unreachable nodes.
func (k *call) markResponsive(addr string) {
	k.responded = true
	k.c.markHealthy(addr)
	k.gone = slices.DeleteFunc(k.gone, func(name string) bool {
		return name == addr || slices.Contains(k.c.addresses(name), addr)
	})
}

// allRejected reports whether no node is left to try: each is unreachable, or has returned an error
// that a retry would only repeat.
func (k *call) allRejected() bool {
	return !slices.ContainsFunc(k.candidates(), func(a string) bool {
		return k.rejected[a] == nil && k.unreachable[a] == nil
	})
}

func (k *call) log(ctx context.Context, addr, reason, code string) {
	k.c.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "attempt failed, trying again",
		slog.String("method", k.method), slog.String("request", k.id), slog.Int("attempt", k.attempts),
		slog.String("node", addr), slog.String("reason", reason), slog.String("code", code))
}
