package lease

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// errTampered means that the MAC of a lease or of its role is invalid.
var errTampered = errors.New("the lease or its role was changed outside the cluster, so the cluster does not act on it: drop the user manually, then run `hizo lease failed clear`")

// errPostponed means that a lease was not tried. It keeps its place in the queue.
var errPostponed = errors.New("postponed")

// RunLeaderTask expires the leases that are due and drops their users, until ctx is done. It runs
// two goroutines:
//   - `sweep` moves due leases to the queue of their vault and server. It commits one batch at
//     a time, so that a mass expiry does not starve other requests.
//   - `dispatch` starts a worker for each queue with due leases, so that a server that is down
//     delays only its own queue.
func (e *Engine) RunLeaderTask(ctx context.Context, _ *cluster.Node, t *cluster.Term) {
	ctx = Admin{}.restrict(ctx) // a call to a server that does not set its vault's allowlist reaches nothing
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { e.sweep(ctx, t) })
	wg.Go(func() { e.dispatch(ctx, t) })
}

// waitForWork sleeps for Config.MinInterval, and then waits up to one minute for a signal on
// `changed` or `ended`. If `known` is true, the wait also ends at the cluster time `until`.
// waitForWork returns false if ctx is done.
func (e *Engine) waitForWork(
	ctx context.Context, t *cluster.Term, changed, ended <-chan struct{}, until int64, known bool,
) bool {
	if !cluster.Pause(ctx, e.cfg.MinInterval) {
		return false
	}
	// wake up at least once a minute, because leases can expire without any change being signaled
	wait := time.Minute
	if known {
		wait = min(wait, max(0, time.Duration(until-t.Now().UnixMilli())*time.Millisecond))
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-changed:
	case <-ended:
	case <-ctx.Done():
		return false
	}
	return true
}

// throttle sleeps for as long as the last batch took, up to 250 ms. This limits a backlog of
// revocations to about half of the Raft log's throughput.
func throttle(ctx context.Context, since time.Time) bool {
	return cluster.Pause(ctx, min(time.Since(since), 250*time.Millisecond))
}

func (e *Engine) sweep(ctx context.Context, t *cluster.Term) {
	next := fsm.LeaseSweep{Limit: batchSize}
	for {
		changed := t.Store().Notable()
		due, known := t.Store().LeasesDue()
		if begin := time.Now(); known && due <= t.Now().UnixMilli() && e.sweepOnce(ctx, t, &next) {
			if !throttle(ctx, begin) {
				return
			}
			continue
		}
		if !e.waitForWork(ctx, t, changed, nil, due, known) {
			return
		}
	}
}

// sweepOnce queues one batch of expired leases for revocation, and reports whether more are due. It
// proposes the command *next, and then updates *next for the following batch.
func (e *Engine) sweepOnce(ctx context.Context, t *cluster.Term, next *fsm.LeaseSweep) bool {
	if _, err := t.Keyring(); err != nil {
		return false // this node is sealed, so it cannot decrypt the credentials needed to drop users
	}
	result, err := t.Propose(ctx, new(*next))
	if err != nil {
		if ctx.Err() == nil {
			e.log.Info("leases that are due could not be queued", "error", err)
		}
		return false
	}
	swept, ok := result.Value.(fsm.LeaseSwept)
	next.From = swept.Next
	return ok && swept.More
}

func (e *Engine) dispatch(ctx context.Context, t *cluster.Term) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var mu sync.Mutex
	busy := map[string]bool{} // queues for which a drainQueue goroutine is running
	ended := make(chan struct{}, 1)
	for {
		changed := t.Store().Notable()
		var next int64
		known := false
		for queue, at := range t.Store().LeaseQueues() {
			mu.Lock()
			working := busy[queue]
			if !working && at <= t.Now().UnixMilli() {
				busy[queue], working = true, true
				wg.Go(func() {
					e.drainQueue(ctx, t, queue)
					mu.Lock()
					delete(busy, queue)
					mu.Unlock()
					select {
					case ended <- struct{}{}:
					default:
					}
				})
			}
			mu.Unlock()
			if !working && (!known || at < next) {
				next, known = at, true
			}
		}
		// also wake up when a drainQueue goroutine exits, because its queue may have grown
		// meanwhile
		if !e.waitForWork(ctx, t, changed, ended, next, known) {
			return
		}
	}
}

// drainQueue drops the users that are due for revocation in one queue. It alternates between first
// tries and retries, so that a slow or hung replica does not keep a newly revoked user valid on the
// other servers. First tries skip such a replica. Retries wait for it, but get only a limited time.
func (e *Engine) drainQueue(ctx context.Context, t *cluster.Term, queue string) {
	down := map[[16]byte]outage{}
	for retries, idle := false, 0; idle < 2; retries = !retries {
		found, ok := e.scanQueue(ctx, t, queue, retries, down)
		if !ok {
			return
		}
		if idle++; found {
			idle = 0
		}
	}
}

// scanQueue processes either the first tries or the retries that are due now. It starts retries
// only for the duration of Config.DropTimeout. It reports whether it found any lease, and whether
// to continue.
//
// Each batch continues where the previous batch ended. Starting from the front of the queue every
// time would be slow, because the storage engine would have to skip all deleted entries.
func (e *Engine) scanQueue(
	ctx context.Context, t *cluster.Term, queue string, retries bool, down map[[16]byte]outage,
) (found, ok bool) {
	ctx = target.WithSeries(ctx, retries)
	now, start := t.Now().UnixMilli(), time.Now()
	timeUp := func() bool { return retries && time.Since(start) > e.cfg.DropTimeout }
	for slot := ""; ctx.Err() == nil; {
		leases, next := t.Store().LeaseQueue(queue, now, slot, batchSize)
		leases = slices.DeleteFunc(leases, func(l fsm.Lease) bool { return (l.Tries > 0) != retries })
		if len(leases) > 0 {
			begin := time.Now()
			if !e.processBatch(ctx, t, leases, down, timeUp) || next != "" && !throttle(ctx, begin) {
				return true, false
			}
			found = true
		}
		if slot = next; slot == "" || found && timeUp() {
			return found, true
		}
	}
	return found, false
}

// maxVaultBatches limits how many batches of leases from one delegated vault are processed
// concurrently. The limit bounds memory use, because each batch holds administrator credentials and
// the responses of all its workers.
const maxVaultBatches = 2

// processBatch drops the users of a batch and commits the outcomes. It reports whether to continue.
func (e *Engine) processBatch(
	ctx context.Context, t *cluster.Term, leases []fsm.Lease, down map[[16]byte]outage, timeUp func() bool,
) bool {
	vault, server := leases[0].Vault, leases[0].Server
	if _, delegated := t.Store().Delegation(vault); delegated {
		release, err := e.acquire(ctx, "drops/"+vault, maxVaultBatches, nil)
		if err != nil {
			return false
		}
		defer release()
	}
	results := e.dropBatch(ctx, t, leases, down, timeUp)
	if ctx.Err() != nil {
		return false // leadership was lost; the next leader will process this batch again
	}
	body := &fsm.LeaseOutcomes{}
	var audits []fsm.Audit
	failed, why := uint32(0), ""
	for i, l := range leases {
		o := fsm.LeaseOutcome{ID: l.ID, Changed: l.Changed}
		err := results[i]
		if errors.Is(err, errPostponed) {
			continue
		}
		if err == nil {
			o.Dropped = true
			audits = append(audits, fsm.Audit{
				Action: ActionDrop, Resource: l.Vault + "/" + l.Role, Decision: fsm.Allowed,
				Detail: fmt.Sprintf("lease %s user %s of %s", fsm.LeaseText(l.ID), l.Username, l.Principal),
			})
		} else {
			o.Error, o.Permanent = e.SafeMessage(err), errors.Is(err, target.ErrPermanent) ||
				errors.Is(err, errTampered)
			failed, why = failed+1, o.Error
		}
		body.Outcomes = append(body.Outcomes, o)
	}
	if failed > 0 {
		audits = append(audits, fsm.Audit{
			Action: ActionDrop, Resource: server, Decision: fsm.Allowed, Count: failed,
			Detail: "users that could not be dropped: " + why,
		})
		e.log.Warn("users of leases could not be dropped", "server", server, "users", failed, "why", why)
	}
	_, err := t.Propose(ctx, body, audits...)
	if err != nil && ctx.Err() == nil {
		e.log.Info("the results of dropping users could not be recorded: the users are dropped again", "error", err)
	}
	return err == nil
}

// Each lease role has a circuit breaker, which opens when maxFailures calls in a batch have failed
// and none has succeeded. For the next outageDuration, dropping the role's users fails without
// contacting the database server.
const (
	maxFailures    = 3
	outageDuration = 30 * time.Second
)

// outage is an open circuit breaker. Until it expires, the database server is not called for the
// lease role.
type outage struct {
	err   error
	until time.Time
}

// dropBatch drops the database users of a batch of leases, with a few concurrent calls. Leases of
// one role share the administrator's credentials and a circuit breaker, which limits the timeouts
// when a server is down.
//
// The order is random. Otherwise the same few failing users could open the circuit breaker every
// time, and the remaining users would never be tried.
//
// Once timeUp returns true, the remaining leases get errPostponed. At least one lease is tried.
func (e *Engine) dropBatch(
	ctx context.Context, t *cluster.Term, leases []fsm.Lease, down map[[16]byte]outage, timeUp func() bool,
) []error {
	results := make([]error, len(leases))
	groups := map[[16]byte]*group{}
	for _, l := range leases {
		if groups[l.Revision] != nil {
			continue
		}
		if out, ok := down[l.Revision]; ok && time.Now().Before(out.until) {
			groups[l.Revision] = &group{err: out.err}
		} else {
			groups[l.Revision] = e.loadGroup(ctx, t, l)
		}
	}
	defer func() {
		for revision, g := range groups {
			g.admin.Wipe()
			if !g.succeeded && g.failures >= maxFailures {
				down[revision] = outage{g.last, time.Now().Add(outageDuration)}
			}
		}
	}()
	var wg sync.WaitGroup
	next := make(chan int)
	for range min(workers, len(leases)) {
		wg.Go(func() {
			tried := false
			for i := range next {
				if tried && timeUp() {
					results[i] = errPostponed
					continue
				}
				tried = true
				results[i] = groups[leases[i].Revision].drop(ctx, e, t, leases[i])
			}
		})
	}
	for _, i := range rand.Perm(len(leases)) {
		next <- i
	}
	close(next)
	wg.Wait()
	return results
}

// group is the state that the leases of one role share within a batch.
type group struct {
	role  fsm.LeaseRole
	users target.Users
	admin Admin
	err   error // if set, every drop for the role fails with this error

	mu        sync.Mutex
	succeeded bool
	failures  int
	last      error
}

func (e *Engine) loadGroup(ctx context.Context, t *cluster.Term, l fsm.Lease) *group {
	g := &group{}
	var ok bool
	if g.role, _, ok = t.Store().LeaseTerms(l.Revision); !ok {
		g.err = errTampered
		return g
	}
	if g.err = verifyMAC(t, g.role, g.role.MAC); errors.Is(g.err, errTampered) {
		e.log.Error("a lease role was changed outside the cluster: its users are not dropped", "role",
			l.Vault+"/"+l.Role)
	}
	if g.err != nil {
		return g
	}
	if g.users, g.err = e.usersOfKind(g.role.Target); g.err != nil {
		return g
	}
	g.admin, g.err = admin(ctx, t, g.role, 0, "to drop users of "+l.Vault+"/"+l.Role)
	return g
}

// verifyMAC checks the MAC of a lease or of its role. These records determine which user is
// dropped, and where the administrator's credentials are sent.
func verifyMAC(t *cluster.Term, record fsm.MACed, mac []byte) error {
	err := t.VerifyMAC(record, mac)
	if errors.Is(err, keyring.ErrMAC) {
		return fmt.Errorf("%w: %w", errTampered, err)
	}
	return err
}

func (g *group) drop(ctx context.Context, e *Engine, t *cluster.Term, l fsm.Lease) error {
	if g.err != nil && (g.users == nil || !errors.Is(g.err, ErrAdmin)) {
		return g.err
	}
	if err := verifyMAC(t, l, l.MAC); err != nil {
		if errors.Is(err, errTampered) {
			e.log.Error("a lease was changed outside the cluster: its user is not dropped", "lease",
				fsm.LeaseText(l.ID))
		}
		return err
	}
	g.mu.Lock()
	inOutage, last := !g.succeeded && g.failures >= maxFailures, g.last
	g.mu.Unlock()
	if inOutage {
		return last
	}
	ctx, cancel := context.WithTimeout(g.admin.restrict(ctx), e.cfg.DropTimeout)
	defer cancel()
	drop := func(ctx context.Context, u target.User) error {
		return target.Call(ctx, g.role.Target, g.role.Server, func(ctx context.Context) error {
			return g.users.Drop(ctx, u)
		})
	}
	if g.err != nil { // the administrator's secret was deleted, but the role may have a new one
		return retryAsOtherAdmins(ctx, t, g.role, l, g.admin, g.err, drop)
	}
	err := drop(ctx, userOf(g.role, l, g.admin))
	err = retryAsOtherAdmins(ctx, t, g.role, l, g.admin, err, drop)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		g.failures++
		g.last = err
		g.succeeded = g.succeeded || errors.Is(err, target.ErrPartial)
		return err
	}
	g.succeeded = true
	return nil
}
