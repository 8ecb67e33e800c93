// Package rotate rotates secrets: it changes a secret's value both in the cluster and at the server
// that checks it, on a schedule or on request. It runs as a leader task (Engine.RunLeaderTask), in
// these steps:
//
//	stage ─> apply ─> verify ─> promote ─> grace ─> retire
//
// An attempt is one run through these steps. Its progress is kept in the replicated state
// (fsm/rotation.go). The engine runs the step that is due, and then commits the result. If the
// leader crashes before the commit, the next leader repeats the step, which is safe because steps
// are idempotent.
package rotate

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

const (
	maxWorkers  = 8                // concurrent rotations per kind of target
	callTimeout = 30 * time.Second // for one call to a target; up to 4 times that on retries
)

// Config configures an Engine. Every field but Targets has a default.
type Config struct {
	Targets map[string]target.Target // implementations by target kind
	Logger  *slog.Logger

	BackoffMin time.Duration // retry delay after the first failure; default 2 s
	BackoffMax time.Duration // maximum retry delay; default 15 min
}

// Engine rotates secrets while its node is the leader. It is safe for concurrent use.
type Engine struct {
	cfg      Config
	log      *slog.Logger
	hook     func(at string)          // test hook, called between steps so that tests can crash the leader there
	diskFull func(*cluster.Node) bool // tests replace it
	maxBytes func(quota uint32) int64 // a vault's quota of secret bytes; tests replace it

	// calls holds the keys of the calls to targets that are in progress, so that each secret has at
	// most one. A call that ignores its context can outlive its timeout, and even the leadership term.
	calls sync.Map
}

// New returns an Engine.
func New(cfg Config) *Engine {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.BackoffMin = cmp.Or(cfg.BackoffMin, 2*time.Second)
	cfg.BackoffMax = cmp.Or(cfg.BackoffMax, 15*time.Minute)
	return &Engine{
		cfg: cfg, log: cfg.Logger.With("component", "rotation"), hook: func(string) {},
		diskFull: func(n *cluster.Node) bool { return n != nil && n.DiskFull() },
		maxBytes: fsm.LimitSecretBytes.Max,
	}
}

// Check returns an error if the options are not valid for this kind of target.
func (e *Engine) Check(kind string, options map[string]string) error {
	t, ok := e.cfg.Targets[kind]
	if !ok {
		return &target.Error{
			Kind: kind, Step: "check", Err: target.ErrPermanent,
			Message: "no such kind of target; " + target.ListKinds(kind, e.cfg.Targets),
		}
	}
	return t.Check(options)
}

// Destinations returns the entries that a vault's allowlist of outbound destinations must contain
// for a rotation with these options to run. See target.Destinations.
func (e *Engine) Destinations(kind string, options map[string]string) []string {
	return target.Destinations(e.cfg.Targets[kind], options)
}

// RunLeaderTask runs the rotations that are due, until ctx ends.
func (e *Engine) RunLeaderTask(ctx context.Context, node *cluster.Node, term *cluster.Term) {
	t := &runner{
		Engine: e, Term: term, node: node, entries: make(map[string]*entry), finished: make(chan *entry),
		busy: make(map[string]int), retrying: make(map[string]int),
	}
	// Start with an empty outbound allowlist, which denies all destinations. Each call to a target
	// must replace it with the allowlist of the rotation's vault.
	t.run(outbound.WithAllowlist(ctx, outbound.Allowlist{}))
}

// runner schedules rotations during one leadership term. Only the scheduler goroutine accesses its
// fields, except where noted. It starts a worker goroutine for each rotation that is due.
type runner struct {
	*Engine
	*cluster.Term
	node     *cluster.Node
	lastFull atomic.Int64 // when the disks were last seen full, in Unix milliseconds; workers use it too

	seen     uint64 // value of Store.Index(fsm.ObjRotations) at the last reload
	entries  map[string]*entry
	finished chan *entry
	workers  sync.WaitGroup
	busy     map[string]int // running workers, by kind of target and by VAULT/KIND
	retrying map[string]int // workers that are retrying a failed step, by kind of target
}

// entry is the runner's cached copy of one secret's rotation, with its scheduling state.
type entry struct {
	key       string
	r         fsm.Rotation
	running   bool      // true while a worker goroutine owns the entry
	retry     bool      // true if the entry's worker is counted in runner.retrying
	kind      string    // key under which runner.busy counts the entry's worker
	notBefore time.Time // earliest time to retry after an error that was not recorded in the replicated state
	reachable int       // number of target servers that responded to the last reachability probe
}

// pollInterval is how often the scheduler polls for changes that send no notification. Examples are
// the node being unsealed, and clients switching to a new secret version. maxSleep is the longest
// time that the scheduler sleeps.
const (
	pollInterval = time.Second
	maxSleep     = time.Minute
)

func (t *runner) run(ctx context.Context) {
	defer t.workers.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		changed := t.Store().Notable()
		t.reload()
		next := t.dispatch(ctx)
		timer.Reset(next)
		wake := t.Now().Add(next).UnixMilli()
		for again := false; !again; {
			select {
			case e := <-t.finished:
				t.workerDone(e)
				again = true
			case <-changed:
				// Most log entries are unrelated to rotations. Wake up only if a user changed a
				// rotation, or if cluster time jumped past the next due time.
				changed = t.Store().Notable()
				again = t.Store().Index(fsm.ObjRotations) != t.seen || t.Store().Time() >= wake
			case <-timer.C:
				again = true
			case <-ctx.Done():
				return
			}
		}
	}
}

// reload reloads the rotations from the store if a user has changed any of them since the last
// call.
func (t *runner) reload() {
	store := t.Store()
	index := store.Index(fsm.ObjRotations) // read the index first, so that a concurrent change triggers another reload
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
		if !e.running {
			e.r, e.notBefore = r, time.Time{}
		}
	}
	for key, e := range t.entries {
		if !there[key] && !e.running {
			delete(t.entries, key)
		}
	}
}

// dispatch starts workers for all steps that are due, and returns how long to wait before calling
// it again.
func (t *runner) dispatch(ctx context.Context) time.Duration {
	if _, err := t.Keyring(); err != nil {
		return pollInterval // the node is sealed
	}
	t.jobsLockedOut() // notice full disks even if no step is due
	wait := maxSleep
	now := t.Now()
	for _, e := range t.entries {
		if e.running {
			continue
		}
		at, scheduled := t.nextDue(&e.r)
		if !scheduled {
			continue
		}
		if e.notBefore.After(at) {
			at = e.notBefore
		}
		if at.After(now) {
			wait = min(wait, at.Sub(now))
			continue
		}
		t.startWorker(ctx, e)
	}
	return wait
}

// startWorker starts a worker goroutine for e if the worker limits allow it. Each kind of target
// has its own limit. Retries may use only half of the workers, so that hung servers cannot block
// healthy rotations. A delegated vault (a vault with a quota) may use its quota's fraction of the
// workers, but at least one.
func (t *runner) startWorker(ctx context.Context, e *entry) {
	kind := e.r.Target
	retry := e.r.Tries > 0
	if t.inGap(&e.r) { // urgent: clients may be unable to log in, so use a separate worker pool
		kind, retry = kind+" in a gap", false
	}
	if t.busy[kind] >= maxWorkers || retry && t.retrying[kind] >= maxWorkers/2 {
		return
	}
	own := e.r.Vault + "/" + kind
	if d, ok := t.Store().Delegation(e.r.Vault); ok && t.busy[own] >= max(1, maxWorkers*int(d.Quota)/100) {
		return
	}
	e.running, e.kind, e.retry = true, kind, retry
	t.busy[kind]++
	t.busy[own]++
	if retry {
		t.retrying[kind]++
	}
	t.workers.Go(func() {
		e.notBefore = time.Time{}
		if err := t.runSteps(ctx, e); err != nil && ctx.Err() == nil {
			t.log.Info("rotation was interrupted and will resume", "secret", e.key, "error", err)
			e.notBefore = t.Now().Add(pollInterval)
		}
		select {
		case t.finished <- e:
		case <-ctx.Done():
		}
	})
}

// workerDone is called when the worker for e has finished. It returns ownership of e to the
// scheduler.
func (t *runner) workerDone(e *entry) {
	e.running = false
	t.busy[e.kind]--
	t.busy[e.r.Vault+"/"+e.kind]--
	if e.retry {
		t.retrying[e.kind]--
	}
	// Read the rotation again. A user may have changed it while the worker ran, and reload skips
	// entries that have a running worker.
	r, ok := t.Store().Rotation(e.r.Vault, e.r.Path)
	if !ok {
		delete(t.entries, e.key)
		return
	}
	e.r = r
}

// afterFullDisks is the grace period that starts when the cluster's full disks have free space
// again. It gives jobs time to log in, register and fetch secret values. Jobs retry at least once a
// minute.
const afterFullDisks = 5 * time.Minute

// jobsLockedOut reports whether the cluster is rejecting requests from jobs because its disks are
// full, or did so less than afterFullDisks ago.
func (t *runner) jobsLockedOut() bool {
	now := t.Now().UnixMilli()
	if t.diskFull(t.node) {
		t.lastFull.Store(now)
	}
	return max(now-t.lastFull.Load(), t.lastFull.Load()-now) < afterFullDisks.Milliseconds()
}

// nextDue returns when the next step of a rotation is due, and whether there is one.
func (t *runner) nextDue(r *fsm.Rotation) (at time.Time, scheduled bool) {
	// While the disks are full, jobs cannot fetch the new value, so postpone the steps that lead to
	// revoking the old value. There are two exceptions: an emergency rotation, and a target server
	// that may already have dropped the old value.
	switch r.Attempt.State {
	case fsm.RotationVerified, fsm.RotationPromoted, fsm.RotationRetiring:
		if r.Attempt.Old != 0 && t.jobsLockedOut() && !t.Store().WithoutGrace(r) && !t.inGap(r) {
			return t.Now().Add(pollInterval), true
		}
	}
	ms := r.RetryAt
	switch r.Attempt.State {
	case fsm.RotationIdle:
		if r.Failure == overQuota && t.CheckQuota(t.Store(), r.Vault) == nil {
			ms = 0 // there is room again, so skip the backoff
		}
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
				// The rotation is waiting until all brokers (credential proxies) use the new
				// version of the secret. That usually takes milliseconds, so poll quickly at first.
				waited := t.Now().Sub(time.UnixMilli(r.Attempt.Promoted))
				return t.Now().Add(min(pollInterval, pollInterval/50+waited/4)), true
			}
		}
	}
	return time.UnixMilli(ms), true
}

// runSteps runs the due steps of one rotation in sequence.
func (t *runner) runSteps(ctx context.Context, e *entry) error {
	const maxLost = 3
	lost := 0
	for ctx.Err() == nil {
		r, ok := t.Store().Rotation(e.r.Vault, e.r.Path)
		if !ok {
			return nil
		}
		e.r = r
		if at, scheduled := t.nextDue(&r); !scheduled || at.After(t.Now()) {
			return nil
		}
		if t.shouldSkipRetry(ctx, e) {
			e.notBefore = t.Now().Add(pollInterval)
			return nil
		}
		switch err := t.step(ctx, &r); {
		case isSuperseded(err) && lost < maxLost:
			lost++ // a user changed the rotation concurrently: read it again
		case err != nil:
			return err
		}
	}
	return nil
}

// callWithTimeout runs f, which calls a rotation target. callWithTimeout returns shortly after the
// timeout, even if f ignores its context. The done callback runs once f has actually returned.
// Calls with the same key never overlap. f can connect only to the destinations in the allowlist of
// the rotation's vault.
func (t *runner) callWithTimeout(
	ctx context.Context, r *fsm.Rotation, key string, limit time.Duration, done func(), f func(context.Context) error,
) error {
	kind := r.Target
	allowed, err := t.Allowlist(r.Vault)
	if err != nil {
		done()
		return &target.Error{Kind: kind, Step: "call", Message: err.Error()}
	}
	if _, busy := t.calls.LoadOrStore(key, nil); busy {
		done()
		return &target.Error{Kind: kind, Step: "call", Message: "an earlier call at the target has not returned yet"}
	}
	ctx, cancel := context.WithTimeout(outbound.WithAllowlist(ctx, allowed), limit)
	result := make(chan error, 1)
	go func() {
		var err error
		defer cancel()
		// Send the result only after calls.Delete has run, because the caller may then start the next
		// call for this key at once.
		defer func() { result <- err }()
		defer done()
		defer t.calls.Delete(key)
		err = target.Call(ctx, kind, key, f)
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result: // the call did return after ctx was done; its error is more specific than ctx.Err()
		return err
	case <-time.After(min(limit, callTimeout) / 10): // the end of a leadership term waits for this
		return fmt.Errorf("the call has not returned: %w", ctx.Err())
	}
}
