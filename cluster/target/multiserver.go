package target

import (
	"context"
	"errors"
	"net/http/httptrace"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file has the code that the targets with several servers share. A hung server must not use up
// the time for the others, but it looks the same as a slow one. So a server has a time limit only
// after the call to another one has returned, and a short limit only if that result is enough.

// Patience is the usual time that a server gets before it can be skipped in favor of another one.
const Patience = 5 * time.Second

// ErrDown marks the error of a server that is unreachable, or that was skipped.
var ErrDown = errors.New("the server does not respond")

// ErrSkipped marks a server that could be running: the resolver failed for its name, or it was
// skipped. A server that had the usual time, and has not even accepted the TCP connection, is only
// marked with ErrDown.
var ErrSkipped = errors.New("the server is slow")

// pass is the state of one call of the function that RetrySkipped runs.
type pass struct {
	patient bool // no server is optional
	skipped atomic.Bool
}

type passKey struct{}

// series is the state that the calls under one context from WithSeries share.
type series struct {
	patient bool
	hung    sync.Map // the keys are HOST:PORT
}

type seriesKey struct{}

// WithSeries returns a context for many calls to the same servers. Once a call has waited for a
// server in vain, the later calls wait only briefly for it, until it responds again. If `patient`
// is false, RetrySkipped does not retry, so the caller must repeat a failure in a patient series.
func WithSeries(ctx context.Context, patient bool) context.Context {
	return context.WithValue(ctx, seriesKey{}, &series{patient: patient})
}

// seriesOf returns the series of ctx. Without one, a call is a patient series of its own.
func seriesOf(ctx context.Context) *series {
	if s, ok := ctx.Value(seriesKey{}).(*series); ok {
		return s
	}
	return &series{patient: true}
}

// RetrySkipped runs f, which must reach every running server, and must be idempotent. If f fails
// after VisitAll has skipped a slow server, it runs again, and VisitAll treats no server as
// optional. So a slow server does not delay the others for long, and still gets its turn.
func RetrySkipped(ctx context.Context, f func(context.Context) error) error {
	var first pass
	err := f(context.WithValue(ctx, passKey{}, &first))
	if err == nil || !first.skipped.Load() || ctx.Err() != nil || !seriesOf(ctx).patient {
		return err
	}
	again := f(context.WithValue(ctx, passKey{}, &pass{patient: true}))
	if errors.Is(err, ErrPartial) {
		return Annotate(again, ErrPartial, "")
	}
	return again
}

// VisitAll calls `visit` concurrently for each address, and returns the errors in the same order.
// A call invokes `enough` once the caller could proceed without the other servers. Calls that take
// too long are canceled, and fail with ErrDown:
//
//   - Once a call has returned or invoked `enough`, the others get two thirds of the time left.
//   - After `enough`, the first `optional` servers get `patience` in total, or twice the time that
//     has passed if that is longer, but at most half of the time left in ctx.
//   - After `enough`, a server that hung earlier (see WithSeries) gets twice the time that has
//     passed.
//
// A connection that a call opens in time stays usable until ctx is done.
func (s Step) VisitAll(
	ctx context.Context, all []Address, optional int, patience time.Duration,
	visit func(ctx context.Context, i int, enough func()) error,
) []error {
	p, _ := ctx.Value(passKey{}).(*pass)
	if p != nil && p.patient {
		optional = 0
	}
	late, limit := newLimit(ctx)
	early, skipOptional := context.WithCancel(late)
	brief, skipHung := context.WithCancel(late)
	calls, start := seriesOf(ctx), time.Now()
	enough := sync.OnceFunc(func() {
		limit()
		took := time.Since(start)
		time.AfterFunc(min(max(patience-took, took), timeLeft(ctx)/2), skipOptional)
		time.AfterFunc(min(took, timeLeft(ctx)/2), skipHung)
	})
	errs := make([]error, len(all))
	var visits sync.WaitGroup
	for i, a := range all {
		skip := late
		_, hung := calls.hung.Load(a.String())
		if hung {
			skip = brief
		} else if i < optional {
			skip = early
		}
		visits.Go(func() {
			defer limit()
			errs[i] = s.visitUntil(ctx, skip, a, func(ctx context.Context) error { return visit(ctx, i, enough) })
			switch cut := skip.Err() != nil && errors.Is(errs[i], ErrDown); {
			case !cut:
				calls.hung.Delete(a.String())
			case hung: // the wait was too brief to show that the server is down
				errs[i] = Annotate(errs[i], ErrSkipped, "")
			case !calls.patient, i >= optional && errors.Is(errs[i], ErrSkipped): // no longer wait will follow
				calls.hung.Store(a.String(), true)
			case p != nil && errors.Is(errs[i], ErrSkipped):
				p.skipped.Store(true)
			}
		})
	}
	visits.Wait()
	return errs
}

// FindFirst calls `visit` for the addresses in order, until a call returns true. It returns the
// index of that call, or -1, and the errors of the calls that it has started. If a call takes
// longer than `patience`, it continues while the next one starts. The other calls are canceled, and
// fail with ErrDown, once a call returns true. After all have started and one has returned, they
// get two thirds of the time left in ctx, or none if their server has not accepted the TCP
// connection. The caller must close what any of the calls has opened.
func (s Step) FindFirst(
	ctx context.Context, all []Address, patience time.Duration, visit func(ctx context.Context, i int) (bool, error),
) (first int, errs []error) {
	late, limit := newLimit(ctx)
	found, stop := context.WithCancel(late)
	defer stop()
	matches, errs, started := make([]bool, len(all)), make([]error, len(all)), 0
	returned := make(chan struct{}, len(all))
	var skipIfConnecting []func()
	var visits sync.WaitGroup
	for ; started < len(all) && found.Err() == nil; started++ {
		i, done := started, make(chan struct{})
		ctx, connecting := traceConnect(ctx)
		skip, cancel := context.WithCancel(found)
		skipIfConnecting = append(skipIfConnecting, func() {
			if connecting() {
				cancel()
			}
		})
		visits.Go(func() {
			defer close(done)
			defer func() { returned <- struct{}{} }()
			errs[i] = s.visitUntil(ctx, skip, all[i], func(ctx context.Context) (err error) {
				matches[i], err = visit(ctx, i)
				return err
			})
			if matches[i] = matches[i] && errs[i] == nil; matches[i] {
				stop()
			}
		})
		select {
		case <-done:
		case <-time.After(min(patience, timeLeft(ctx)/2)):
		}
	}
	if started > 0 {
		<-returned
		limit()
	}
	for _, f := range skipIfConnecting {
		f()
	}
	visits.Wait()
	return slices.Index(matches, true), errs[:started]
}

// traceConnect returns a context for dialing, and a function that reports whether a dial is waiting
// for the TCP handshake. It reports false for a name with several IP addresses, because the dial
// can still succeed with the next one.
func traceConnect(ctx context.Context) (_ context.Context, connecting func() bool) {
	var waiting, several atomic.Bool
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{ // package net calls these for any protocol
		DNSDone:      func(found httptrace.DNSDoneInfo) { several.CompareAndSwap(false, len(found.Addrs) > 1) },
		ConnectStart: func(string, string) { waiting.Store(true) },
		ConnectDone:  func(string, string, error) { waiting.Store(false) },
	}), func() bool { return waiting.Load() && !several.Load() }
}

// newLimit returns a context that is canceled some time after the first call of start: two thirds
// of the time that ctx has left then. The last third is for the servers that have responded.
func newLimit(ctx context.Context) (_ context.Context, start func()) {
	limit, cancel := context.WithCancel(context.Background())
	return limit, sync.OnceFunc(func() { time.AfterFunc(timeLeft(ctx)*2/3, cancel) })
}

// visitUntil calls f. If `skip` is done before f returns, it cancels f and returns ErrDown. See
// also ErrSkipped.
func (s Step) visitUntil(ctx, skip context.Context, a Address, f func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(skip, cancel)
	err := Recover(s.Kind, func() error { return f(ctx) })
	if stop() {
		return err
	}
	mark := ErrDown
	if !errors.Is(err, errNotConnected) {
		mark = errors.Join(ErrDown, ErrSkipped)
	}
	return s.Transient(mark, "%s does not respond in time", a)
}

// timeLeft returns the time until the deadline of ctx, or 30 s if there is none.
func timeLeft(ctx context.Context) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		return time.Until(end)
	}
	return 30 * time.Second
}
