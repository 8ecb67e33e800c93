package server

import (
	"context"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/tap"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/overload"
	"github.com/hizo/hizo/transport/limit"
)

// This file implements admission control. It bounds the connections, calls, streams, memory and CPU
// time that clients can use on a node, both before and after their calls are authenticated.

// unauthenticatedLimits holds the concurrency limits (slots) and CPU budgets for clients without a
// valid token. Each kind of call has its own slots, so that a flood of logins cannot block
// unsealing. Half of the slots are reserved for networks from which a client has recently
// authenticated.
type unauthenticatedLimits struct {
	connections *limit.Slots
	calls       *limit.Slots // slots for all calls except init, unseal and health checks
	ceremonies  *limit.Slots // slots for init and unseal calls
	health      *limit.Slots // slots for health checks, with or without a token

	cpu *limit.Budget // CPU budget for connections, bytes and calls
	// passwords is the CPU budget for password hashing. Unlike exceeding the `cpu` budget,
	// exceeding this budget does not close the client's connection.
	passwords *limit.Budget
}

func newUnauthenticatedLimits(l *request.Limits, known *limit.KnownNetworks) unauthenticatedLimits {
	return unauthenticatedLimits{
		connections: limit.NewSlots(l.Connections, known),
		calls:       limit.NewSlots(l.UnauthenticatedCalls, known),
		ceremonies:  limit.NewSlots(l.Ceremonies, known),
		health:      limit.NewSlots(l.Health, known),
		cpu:         limit.NewBudget(l.Credit, known),
		passwords:   limit.NewBudget(l.Credit, known),
	}
}

func (u *unauthenticatedLimits) slotsFor(method string) *limit.Slots {
	switch method {
	case hizov1.ClusterService_Init_FullMethodName, hizov1.ClusterService_Status_FullMethodName,
		hizov1.ClusterService_Unseal_FullMethodName, hizov1.ClusterService_ApproveAccess_FullMethodName:
		return u.ceremonies
	}
	if strings.HasPrefix(method, "/grpc.health.v1.Health/") {
		return u.health
	}
	return u.calls
}

// admission tracks the resources that one call holds. Every call first takes a slot in a limit on
// concurrent calls. An unauthenticated call keeps that slot until it finishes or times out. An
// authenticated call releases the slot once its request has arrived. An authenticated stream is
// then charged to a separate limit on open streams.
type admission struct {
	client  limit.Client
	account gate.Account // set if authenticated is true
	bytes   *limit.Pool  // memory pool for a large request and its decoded form
	unread  *limit.Pool  // memory pool for a response that the client is slow to read
	streams *limit.Pool  // pool of stream slots; nil if the call is not a stream
	slot    *limit.Slot
	turn    *turn // the connection's slot in the handshake queue; released when its first call finishes
	cancel  context.CancelCauseFunc
	stop    func(why string) func() // returns a function that cancels the call and counts the rejection
	timer   *time.Timer             // cancels the call on timeout
	// unwatch cancels the context.AfterFunc callback that releases the call's concurrency slot when
	// the call ends. It is set only for gRPC calls.
	unwatch func() bool

	readTimeout time.Duration // Limits.RequestReadTimeout
	arrived     int           // bytes of the request that have arrived since the timer was last set

	principal     string // the token's owner; set if authenticated is true
	authenticated bool   // the token was valid when the call began
	health        bool   // the call is a health check, which has no timeout
	// ceremony is true for a call that initializes or unseals the cluster.
	ceremony bool
	timing   bool // the timer has been reset to Limits.UnauthenticatedCallTimeout
	skipped  bool // used only by cancelUnauthenticated

	mu        sync.Mutex
	held      []*limit.Slot // memory and stream slots, held until the handler returns
	streaming bool          // the call holds a stream slot
	finished  bool          // the handler has returned
}

type admissionKey = request.AdmissionKey

// Abort implements request.Admission.
func (a *admission) Abort(why string) { a.stop(why)() }

func admissionOf(ctx context.Context) (*admission, bool) {
	a, ok := ctx.Value(admissionKey{}).(*admission)
	return a, ok
}

// callSize is the memory, in bytes, that every call is charged for its headers, its goroutine and a
// small request.
const callSize = 16 << 10

// admitGRPC runs admission control on a gRPC call. An admitted call may never reach its handler, so
// its concurrency slot is released when the call's context ends.
func (s *Server) admitGRPC(stream context.Context, call *tap.Info) (context.Context, error) {
	ctx, a, err := s.admit(stream, call.FullMethodName, call.Header, func() {})
	if err == nil {
		a.unwatch = context.AfterFunc(stream, a.releaseSlot)
	}
	return ctx, err
}

// admit runs admission control on a call. It runs when the headers arrive, because the request body
// may never follow. The caller must later call admission.releaseSlot. If a handler has run, the
// caller must also call admission.finish.
//
// If the call is aborted later, its context is canceled and the `interrupt` callback is called. The
// callback must not block.
func (s *Server) admit(
	ctx context.Context, method string, md metadata.MD, interrupt func(),
) (context.Context, *admission, error) {
	ctx, principal := s.gate.ReadToken(ctx, md[hizov1.MetaAuthorization])
	addr, slots := gate.ClientAddr(ctx), s.unauthenticated.slotsFor(method)
	if principal != "" {
		s.knownNetworks.Add(addr)
	} else {
		// The result can be ignored: if the budget is exceeded, the next read from the client
		// closes the connection.
		s.unauthenticated.cpu.Charge(addr, limit.CostCall)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	reject := func(why string) *apierror.Error {
		s.gate.CountRejected(addr, principal, why)
		e := apierror.Newf(hizov1.ReasonOverloaded, "%s: try again later", why)
		cancel(e)
		interrupt()
		return e
	}
	stop := func(why string) func() { return func() { reject(why) } }
	a := &admission{
		client: limit.Network(addr), bytes: s.unauthenticatedIncoming, unread: s.unauthenticatedUnread,
		cancel: cancel, stop: stop, health: slots == s.unauthenticated.health,
		ceremony: slots == s.unauthenticated.ceremonies, turn: turnOf(ctx), readTimeout: s.limits.RequestReadTimeout,
	}
	if m := s.rpcs[method]; m != nil && m.stream != nil || overload.IsLongPoll(method) {
		a.streams = s.streams
		a.turn.end()
	}
	a.turn.beginCall()
	var ok bool
	// Treat gRPC reflection streams as unauthenticated, so that they time out. Their handler never
	// checks the token, so nothing else would end them.
	if principal != "" && !a.health && !strings.HasPrefix(method, "/grpc.reflection.") {
		a.principal, a.account = principal, s.gate.AccountOf(principal)
		a.authenticated, a.client, a.bytes, a.unread = true, a.account.Client(), s.incoming, s.unread
		a.slot, ok = a.account.TakeBeyondQuota(s.incoming, callSize, stop(gate.TooManyCalls)) // it may be a revocation
	} else {
		a.slot, ok = slots.Take(addr, stop(gate.TooManyCalls))
	}
	if !ok {
		return nil, nil, reject(gate.TooManyCalls).GRPCStatus().Err()
	}
	a.timer = time.AfterFunc(s.limits.RequestReadTimeout, stop(gate.TimedOut))
	return context.WithValue(ctx, admissionKey{}, a), a, nil
}

func (a *admission) releaseSlot() {
	a.timer.Stop()
	a.slot.Release()
}

// reserve reserves size bytes of memory until the handler returns. If the memory is not available,
// it cancels the call and returns the error for the client.
func (a *admission) reserve(ctx context.Context, size int) error {
	return a.hold(ctx, a.bytes, a.account, a.client, size, gate.TooManyBytes)
}

func (a *admission) hold(
	ctx context.Context, pool *limit.Pool, who gate.Account, client limit.Client, size int, why string,
) error {
	stop := a.stop(why)
	slot, ok := pool.TakeWithin(who.Quota(), client, size, stop)
	if !ok {
		a.cancel(who.PoolError(pool, size, why))
		stop()
		return context.Cause(ctx)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.finished {
		slot.Release()
	} else {
		a.held = append(a.held, slot)
	}
	return nil
}

// finish releases the call's resources after its handler has returned. Releasing them when the
// context ends would be too early, because a canceled handler may still be running.
func (a *admission) finish() {
	a.turn.end()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, slot := range a.held {
		slot.Release()
	}
	a.held, a.finished = nil, true
}

// requestArrived is called when a request has been read completely. If admission control now
// rejects the call, requestArrived cancels it and returns an error.
func (s *Server) requestArrived(ctx context.Context, a *admission) error {
	switch {
	case a.authenticated:
		if a.unwatch != nil {
			a.unwatch()
		}
		a.releaseSlot()
		return s.admitStream(ctx, a)
	case a.health:
		a.timer.Stop()
	case !a.timing: // start the timeout only once, so that further messages do not extend it
		a.timing = true
		a.timer.Reset(s.limits.UnauthenticatedCallTimeout)
		if a.ceremony {
			a.slot.Release() // otherwise a new client could take the slot, and so cancel the call
		}
	}
	return nil
}

// tokenAccepted upgrades a call that was admitted as unauthenticated, after its token has turned
// out to be valid. That happens if the login that created the token was replicated to this node
// only after the call began.
func (s *Server) tokenAccepted(ctx context.Context) {
	if a, ok := admissionOf(ctx); ok && !a.health {
		s.knownNetworks.Add(gate.ClientAddr(ctx))
		a.releaseSlot()
		_ = s.admitStream(ctx, a) // on failure, the call's context is canceled, which the handler notices
	}
}

// admitStream counts a stream toward the caller's limit on open streams. It also registers the
// stream with checkStreamTokens, which cancels it if the caller's token becomes invalid.
func (s *Server) admitStream(ctx context.Context, a *admission) error {
	if a.streams == nil {
		return nil
	}
	a.mu.Lock()
	again := a.streaming
	a.streaming = true
	a.mu.Unlock()
	if again {
		return nil
	}
	who := s.gate.AccountOf(s.gate.TokenOwner(ctx))
	if err := a.hold(ctx, a.streams, who, who.Client(), 1, gate.TooManyCalls); err != nil {
		return err
	}
	s.openStreams.Store(a, ctx)
	context.AfterFunc(ctx, func() { s.openStreams.Delete(a) })
	return nil
}

// checkStreamTokens periodically cancels the streams whose tokens are no longer valid, until
// Shutdown. One pass over all streams costs less than a goroutine and a timer for each.
func (s *Server) checkStreamTokens() {
	ticker := time.NewTicker(s.limits.TokenCheck / 2) // a new stream is checked in its second pass
	defer ticker.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-ticker.C:
			cancelUnauthenticated(&s.openStreams, s.gate.TokenOwner)
		}
	}
}

// cancelUnauthenticated cancels the streams whose tokens have no owner. It skips a stream the first
// time, so that a short request that ends its own session, such as a logout, can send its response.
func cancelUnauthenticated(streams *sync.Map, owner func(context.Context) string) {
	for key, ctx := range streams.Range {
		if a := key.(*admission); !a.skipped {
			a.skipped = true
		} else if owner(ctx.(context.Context)) == "" {
			a.cancel(apierror.New(hizov1.ReasonUnauthenticated))
		}
	}
}
