// Package rotate rotates secrets: it changes a secret's value together with the server that knows
// it, on schedule or when somebody asks. The leader does that as a leader task
// (Engine.RunLeaderTask), in steps:
//
//	stage ─> apply ─> verify ─> promote ─> grace ─> retire
//
// How far an attempt has come is in the replicated state (fsm/rotation.go). Each pass reads it
// there, does the one step that is due, and records the result. After a crash between the call at
// the server and its record, the next leader makes the call again. That changes nothing: an
// attempt's new value never changes, and a target does the same when it is called twice. DESIGN.md
// says why.
package rotate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// Config of an Engine; the zero value of each field but Targets has a default.
type Config struct {
	Targets map[string]target.Target // by kind
	Logger  *slog.Logger

	Workers     int           // how many secrets of one kind of target rotate at the same time; default 8
	CallTimeout time.Duration // of one call to a target; default 30 s
	BackoffMin  time.Duration // after the first failure; default 2 s
	BackoffMax  time.Duration // default 15 min
}

// Engine rotates secrets while its node leads. It is safe for concurrent use.
type Engine struct {
	cfg   Config
	log   *slog.Logger
	hook  func(at string) // called between any two steps; tests crash the leader here
	calls calls
}

// New makes an engine.
func New(cfg Config) *Engine {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Workers = max(cmp.Or(cfg.Workers, 8), 2)
	cfg.CallTimeout = cmp.Or(cfg.CallTimeout, 30*time.Second)
	cfg.BackoffMin = cmp.Or(cfg.BackoffMin, 2*time.Second)
	cfg.BackoffMax = cmp.Or(cfg.BackoffMax, 15*time.Minute)
	return &Engine{
		cfg: cfg, log: cfg.Logger.With("component", "rotation"), hook: func(string) {},
		calls: calls{open: make(map[string]struct{})},
	}
}

// Check returns an error if the options are not valid for this kind of target.
func (e *Engine) Check(kind string, options map[string]string) error {
	t, ok := e.cfg.Targets[kind]
	if !ok {
		return &target.Error{Kind: kind, Step: "check", Message: "this node knows no such kind of target", Err: target.ErrPermanent}
	}
	return t.Check(options)
}

// RunLeaderTask runs the rotations that are due, until ctx ends.
func (e *Engine) RunLeaderTask(ctx context.Context, _ *cluster.Node, term *cluster.Term) {
	t := &runner{
		Engine: e, Term: term, entries: make(map[string]*entry), finished: make(chan *entry),
		busy: make(map[string]int), retrying: make(map[string]int),
	}
	t.run(ctx)
}

// runner is the work of one term. One goroutine owns the fields; the workers have goroutines of their own.
type runner struct {
	*Engine
	*cluster.Term

	seen     uint64 // index of the last change by a person that was read
	entries  map[string]*entry
	finished chan *entry
	workers  sync.WaitGroup
	busy     map[string]int // workers by kind of target
	retrying map[string]int // of those, workers that repeat a step that has failed
}

// entry is one secret's rotation as it was last read.
type entry struct {
	key      string
	r        fsm.Rotation
	out      bool      // a worker owns the entry
	retry    bool      // retrying counts that worker
	kind     string    // busy counts it under this kind
	notUntil time.Time // the next try, after an error that is not in the state
	up       int       // servers that responded to the last probe
}

// look is how often the state is read for changes that wake nobody, such as consumers that move on, or an unsealing. idle is
// the longest sleep.
const (
	look = time.Second
	idle = time.Minute
)

func (t *runner) run(ctx context.Context) {
	defer t.workers.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		changed := t.Store().Notable()
		t.read()
		next := t.dispatch(ctx)
		timer.Reset(next)
		wake := t.Now().Add(next).UnixMilli()
		for again := false; !again; {
			select {
			case e := <-t.finished:
				t.back(e)
				again = true
			case <-changed:
				// Most log entries have nothing to do with rotations. Changes by people show in one object, and a clock that
				// was set shows in cluster time.
				changed = t.Store().Notable()
				again = t.Store().Index(fsm.ObjRotations) != t.seen || t.Store().Time() >= wake
			case <-timer.C:
				again = true
			case <-ctx.Done():
				t.drain()
				return
			}
		}
	}
}

// drain waits for the workers. Their context has ended too.
func (t *runner) drain() {
	go func() {
		t.workers.Wait()
		close(t.finished)
	}()
	for range t.finished {
	}
}

// read takes over what people have changed since the last read.
func (t *runner) read() {
	store := t.Store()
	index := store.Index(fsm.ObjRotations) // read before the rotations, so that a change in between is read again
	if index == t.seen {
		return
	}
	t.seen = index
	there := make(map[string]bool, len(t.entries))
	for _, r := range store.Rotations() {
		key := r.Vault + "/" + r.Path
		there[key] = true
		e := t.entries[key]
		if e == nil {
			e = &entry{key: key}
			t.entries[key] = e
		}
		if !e.out {
			e.r, e.notUntil = r, time.Time{}
		}
	}
	for key, e := range t.entries {
		if !there[key] && !e.out {
			delete(t.entries, key)
		}
	}
}

// dispatch starts workers for all steps that are due, and returns when to look again.
func (t *runner) dispatch(ctx context.Context) time.Duration {
	if _, err := t.Keyring(); err != nil {
		return look // sealed
	}
	wait := idle
	now := t.Now()
	for _, e := range t.entries {
		if e.out {
			continue
		}
		at, ever := t.due(&e.r)
		if !ever {
			continue
		}
		if e.notUntil.After(at) {
			at = e.notUntil
		}
		if at.After(now) {
			wait = min(wait, at.Sub(now))
			continue
		}
		t.send(ctx, e)
	}
	return wait
}

// send starts a worker, if this kind of target has one left. Half of the workers take only rotations that have not failed yet,
// so that servers that hang do not hold up all others.
func (t *runner) send(ctx context.Context, e *entry) {
	kind := e.r.Target
	retry := e.r.Tries > 0
	if t.inGap(&e.r) { // jobs may be refused, so these have workers of their own
		kind, retry = kind+" in a gap", false
	}
	if t.busy[kind] >= t.cfg.Workers || retry && t.retrying[kind] >= t.cfg.Workers/2 {
		return
	}
	e.out, e.kind, e.retry = true, kind, retry
	t.busy[kind]++
	if retry {
		t.retrying[kind]++
	}
	t.workers.Go(func() {
		e.notUntil = time.Time{}
		if err := t.work(ctx, e); err != nil && ctx.Err() == nil {
			t.log.Info("rotation is interrupted, and goes on", "secret", e.key, "error", err)
			e.notUntil = t.Now().Add(look)
		}
		t.finished <- e
	})
}

// back takes an entry back from its worker.
func (t *runner) back(e *entry) {
	e.out = false
	t.busy[e.kind]--
	if e.retry {
		t.retrying[e.kind]--
	}
	// A person may have changed it while the worker had it: read skips such entries.
	r, ok := t.Store().Rotation(e.r.Vault, e.r.Path)
	if !ok {
		delete(t.entries, e.key)
		return
	}
	e.r = r
}

// due says when the next step of a rotation is due, and whether there is one.
func (t *runner) due(r *fsm.Rotation) (at time.Time, ever bool) {
	ms := r.RetryAt
	switch r.Attempt.State {
	case fsm.RotationIdle:
		if !r.Requested {
			if r.Paused {
				return at, false
			}
			ms = max(ms, r.NextRun)
		}
	case fsm.RotationPromoted:
		if t.Store().WithoutGrace(r) {
			break
		}
		if r.Attempt.Old != 0 {
			ms = max(ms, r.Attempt.Promoted+r.Grace, t.Store().PromisedUntil(r))
		}
		if r.Wait && r.Attempt.Old != 0 && ms <= t.Now().UnixMilli() {
			behind := len(t.Store().Lagging(r.Vault, r.Path, r.Attempt.Version))
			if _, over := fsm.CanRetire(r, t.Now().UnixMilli(), behind); !over {
				// Brokers move within milliseconds, so the first looks come soon.
				waited := t.Now().Sub(time.UnixMilli(r.Attempt.Promoted))
				return t.Now().Add(min(look, look/50+waited/4)), true
			}
		}
	}
	return time.UnixMilli(ms), true
}

// work does the steps of one rotation that are due, one after the other.
func (t *runner) work(ctx context.Context, e *entry) error {
	const maxLost = 3
	lost := 0
	for ctx.Err() == nil {
		r, ok := t.Store().Rotation(e.r.Vault, e.r.Path)
		if !ok {
			return nil
		}
		e.r = r
		if at, ever := t.due(&r); !ever || at.After(t.Now()) {
			return nil
		}
		if t.awaitsServer(ctx, e) {
			e.notUntil = t.Now().Add(look)
			return nil
		}
		switch err := t.step(ctx, &r); {
		case superseded(err) && lost < maxLost:
			lost++ // a person has changed something in between: read it again
		case err != nil:
			return err
		}
	}
	return nil
}

// calls are the calls to targets that have not returned. A call that ignores its context may outlast its step, and its term.
// Until it has returned, no other call is made for that secret.
type calls struct {
	mu   sync.Mutex          // guards open
	open map[string]struct{} // by secret
}

func (c *calls) begin(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, busy := c.open[key]
	c.open[key] = struct{}{}
	return !busy
}

func (c *calls) end(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.open, key)
}

// bounded makes one call to a target and returns in time, whatever the target does. done is called when the call has returned.
// Calls with the same key never overlap.
func (t *runner) bounded(ctx context.Context, kind, key string, limit time.Duration, done func(), f func(ctx context.Context) error) error {
	if !t.calls.begin(key) {
		done()
		return &target.Error{Kind: kind, Step: "call", Message: "an earlier call at the target has not returned yet"}
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	result := make(chan error, 1)
	go func() {
		var err error
		defer cancel()
		defer func() { result <- err }() // after the key is free, because the next call may follow at once
		defer done()
		defer t.calls.end(key)
		defer func() {
			if p := recover(); p != nil {
				// The text of the panic may hold a value.
				err = &target.Error{Kind: kind, Step: "call", Message: "the target's code failed; this is a bug"}
			}
		}()
		err = f(ctx)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result: // the call has ended because of ctx, and its error says more
		return err
	case <-time.After(limit / 10):
		return fmt.Errorf("the call has not returned: %w", ctx.Err())
	}
}
