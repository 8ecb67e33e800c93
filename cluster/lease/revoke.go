package lease

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// errChanged says that the MAC of a lease or of its role is wrong.
var errChanged = errors.New("the lease or its role was changed outside the cluster, so the cluster does not act on it: drop the user by hand, then run `hizo lease failed clear`")

// RunLeaderTask expires the leases that are due and drops their users, until ctx ends.
//
//	sweep     one goroutine puts leases that are due into the queue of their server. One batch is in flight at a time, so that
//	          other requests still get into the log, however many leases end together.
//	dispatch  another starts a goroutine for each server whose queue is due. A server that is down holds up its own queue only.
func (e *Engine) RunLeaderTask(ctx context.Context, _ *cluster.Node, t *cluster.Term) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { e.sweep(ctx, t) })
	wg.Go(func() { e.dispatch(ctx, t) })
}

// pause waits until a time or the next notable log entry, whichever is first, and at least for Config.Pause.
func (e *Engine) pause(ctx context.Context, t *cluster.Term, changed, ended <-chan struct{}, until int64, known bool) bool {
	if !cluster.Pause(ctx, e.cfg.Pause) {
		return false
	}
	wait := time.Minute // cluster time moves with the clock even when nothing is written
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

// waitMinInterval waits as long as a batch took, so that a queue of any length takes at most half of the log's throughput.
func waitMinInterval(ctx context.Context, since time.Time) bool {
	return cluster.Pause(ctx, min(time.Since(since), 250*time.Millisecond))
}

func (e *Engine) sweep(ctx context.Context, t *cluster.Term) {
	for {
		changed := t.Store().Notable()
		due, known := t.Store().LeasesDue()
		if begin := time.Now(); known && due <= t.Now().UnixMilli() && e.sweepOnce(ctx, t) {
			if !waitMinInterval(ctx, begin) {
				return
			}
			continue
		}
		if !e.pause(ctx, t, changed, nil, due, known) {
			return
		}
	}
}

// sweepOnce reports whether there is more to do at once.
func (e *Engine) sweepOnce(ctx context.Context, t *cluster.Term) bool {
	if _, err := t.Keyring(); err != nil {
		return false // a sealed node could not drop the users
	}
	result, err := t.Propose(ctx, &fsm.LeaseSweep{Limit: uint32(e.cfg.Batch)})
	if err != nil {
		if ctx.Err() == nil {
			e.log.Info("leases that are due could not be queued", "error", err)
		}
		return false
	}
	swept, ok := result.Value.(fsm.LeaseSwept)
	return ok && swept.More
}

func (e *Engine) dispatch(ctx context.Context, t *cluster.Term) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var mu sync.Mutex
	busy := map[string]bool{} // servers with a goroutine
	ended := make(chan struct{}, 1)
	for {
		changed := t.Store().Notable()
		var next int64
		known := false
		for server, at := range t.Store().LeaseServers() {
			mu.Lock()
			working := busy[server]
			if !working && at <= t.Now().UnixMilli() {
				busy[server], working = true, true
				wg.Go(func() {
					e.drain(ctx, t, server)
					mu.Lock()
					delete(busy, server)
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
		if !e.pause(ctx, t, changed, ended, next, known) { // after ended, look again: the queue may have grown since that goroutine read it
			return
		}
	}
}

// drain drops the users that are due at one server. It reads the queue from front to back and then begins again, because a
// dropped user leaves an entry in the index for a while, which would otherwise be read with each batch.
func (e *Engine) drain(ctx context.Context, t *cluster.Term, server string) {
	slot, handled := "", 0
	down := map[[16]byte]outage{}
	for ctx.Err() == nil {
		leases, next := t.Store().LeaseQueue(server, t.Now().UnixMilli(), slot, e.cfg.Batch)
		if len(leases) > 0 {
			begin := time.Now()
			if !e.handle(ctx, t, server, leases, down) {
				return
			}
			handled += len(leases)
			if next != "" && !waitMinInterval(ctx, begin) {
				return
			}
		}
		if next == "" && handled == 0 {
			return
		}
		if slot = next; slot == "" {
			handled = 0
		}
	}
}

// handle drops the users of a batch and records the outcomes. It reports whether to go on.
func (e *Engine) handle(ctx context.Context, t *cluster.Term, server string, leases []fsm.Lease, down map[[16]byte]outage) bool {
	results := e.drop(ctx, t, leases, down)
	if ctx.Err() != nil {
		return false // another leader does it again
	}
	body := &fsm.LeaseOutcomes{}
	var audits []fsm.Audit
	failed, why := uint32(0), ""
	for i, l := range leases {
		o := fsm.LeaseOutcome{ID: l.ID, Changed: l.Changed}
		if err := results[i]; err == nil {
			o.Dropped = true
			audits = append(audits, fsm.Audit{
				Action: ActionDrop, Resource: l.Vault + "/" + l.Role, Decision: fsm.Allowed,
				Detail: fmt.Sprintf("lease %s user %s of %s", fsm.LeaseText(l.ID), l.Username, l.Principal),
			})
		} else {
			o.Error, o.Permanent = e.Told(err), errors.Is(err, target.ErrPermanent) || errors.Is(err, errChanged)
			failed, why = failed+1, o.Error
		}
		body.Outcomes = append(body.Outcomes, o)
	}
	if failed > 0 {
		audits = append(audits, fsm.Audit{
			Action: ActionDrop, Resource: server, Decision: fsm.Allowed, Count: failed, Detail: "users that could not be dropped: " + why,
		})
		e.log.Warn("users of leases could not be dropped", "server", server, "users", failed, "why", why)
	}
	_, err := t.Propose(ctx, body, audits...)
	if err != nil && ctx.Err() == nil {
		e.log.Info("the results of dropping users could not be recorded: the users are dropped again", "error", err)
	}
	return err == nil
}

// After this number of failed calls for one role without a success, the rest of the batch fails untried. So do the batches of
// the next half minute.
const (
	tries     = 3
	outageFor = 30 * time.Second
)

// outage says that the calls for a role have failed, and until when no more calls are made.
type outage struct {
	err   error
	until time.Time
}

// drop drops the users of a batch, a few at a time. Users of one role share the credential, and the first failures decide for
// the rest of them: a server that is down costs a few time-outs, not thousands. The order is random: otherwise three users that
// cannot be dropped would block all others for ever.
func (e *Engine) drop(ctx context.Context, t *cluster.Term, leases []fsm.Lease, down map[[16]byte]outage) []error {
	results := make([]error, len(leases))
	groups := map[[16]byte]*group{}
	for _, l := range leases {
		if groups[l.Revision] != nil {
			continue
		}
		if out, ok := down[l.Revision]; ok && time.Now().Before(out.until) {
			groups[l.Revision] = &group{err: out.err}
		} else {
			groups[l.Revision] = e.group(ctx, t, l)
		}
	}
	defer func() {
		for revision, g := range groups {
			g.admin.Wipe()
			if !g.succeeded && g.failures >= tries {
				down[revision] = outage{g.last, time.Now().Add(outageFor)}
			}
		}
	}()
	var wg sync.WaitGroup
	next := make(chan int)
	for range min(e.cfg.Workers, len(leases)) {
		wg.Go(func() {
			for i := range next {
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

// group is what the leases of one role in a batch share.
type group struct {
	role  fsm.LeaseRole
	users target.Users
	admin Admin
	err   error // why no user of the role can be dropped; nil: try

	mu        sync.Mutex
	succeeded bool
	failures  int
	last      error
}

func (e *Engine) group(ctx context.Context, t *cluster.Term, l fsm.Lease) *group {
	g := &group{}
	var ok bool
	if g.role, _, ok = t.Store().LeaseTerms(l.Revision); !ok {
		g.err = errChanged
		return g
	}
	if g.err = verifyMAC(t, g.role, g.role.MAC); errors.Is(g.err, errChanged) {
		e.log.Error("a lease role was changed outside the cluster: its users are not dropped", "role", l.Vault+"/"+l.Role)
	}
	if g.err != nil {
		return g
	}
	if g.users, g.err = e.users(g.role.Target); g.err != nil {
		return g
	}
	g.admin, g.err = admin(ctx, t, g.role, "to drop users of "+l.Vault+"/"+l.Role)
	return g
}

// verifyMAC checks the MAC of a lease or of its role. They say which user is dropped, and where the administrator's login is
// sent.
func verifyMAC(t *cluster.Term, record fsm.MACed, mac []byte) error {
	err := t.VerifyMAC(record, mac)
	if errors.Is(err, keyring.ErrMAC) {
		return fmt.Errorf("%w: %w", errChanged, err)
	}
	return err // for example because the node was sealed meanwhile
}

func (g *group) drop(ctx context.Context, e *Engine, t *cluster.Term, l fsm.Lease) error {
	if g.err != nil {
		return g.err
	}
	if err := verifyMAC(t, l, l.MAC); err != nil {
		if errors.Is(err, errChanged) {
			e.log.Error("a lease was changed outside the cluster: its user is not dropped", "lease", fsm.LeaseText(l.ID))
		}
		return err
	}
	g.mu.Lock()
	hopeless, last := !g.succeeded && g.failures >= tries, g.last
	g.mu.Unlock()
	if hopeless {
		return last
	}
	ctx, cancel := context.WithTimeout(ctx, e.cfg.Timeout)
	defer cancel()
	err := g.users.Drop(ctx, userOf(g.role, l, g.admin))
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		g.failures++
		g.last = err
		g.succeeded = g.succeeded || errors.Is(err, target.ErrPartly)
		return err
	}
	g.succeeded = true
	return nil
}
