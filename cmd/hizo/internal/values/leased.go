package values

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/secret"
)

// leased holds the leases of this run. It renews one lease for each role. When that lease is lost, or comes near the longest
// time that its role allows, the next Fetch gets a new one. All leases are revoked at the end and not before, because the
// command may still use old ones.
type leased struct {
	cluster   *client.Client
	execution string
	note      func(format string, args ...any)
	life      context.Context // ends the renewals
	end       context.CancelFunc
	ended     chan struct{} // receives when a lease was dropped
	keeping   sync.WaitGroup

	mu   sync.Mutex
	held map[name.LeaseRole]*leases.Set // the current lease of each role
	all  []*leases.Set                  // also the dropped ones
}

func newLeased(cluster *client.Client, execution string, note func(format string, args ...any)) *leased {
	l := &leased{
		cluster: cluster, execution: execution, note: note, ended: make(chan struct{}, 1), held: map[name.LeaseRole]*leases.Set{},
	}
	l.life, l.end = context.WithCancel(context.Background())
	return l
}

// credential returns a field of the lease of a role, and gets the lease if there is none. The caller owns the bytes.
func (l *leased) credential(ctx context.Context, ref name.LeaseReference) (secret.Bytes, error) {
	l.mu.Lock()
	set := l.held[ref.LeaseRole]
	l.mu.Unlock()
	if set == nil {
		var err error
		h := &holder{LeaseServiceClient: l.cluster.Leases(), cluster: l.cluster}
		if set, err = leases.Issue(ctx, h, l.execution, []name.LeaseReference{ref}); err != nil {
			return secret.Bytes{}, err
		}
		l.mu.Lock()
		l.held[ref.LeaseRole] = set
		l.all = append(l.all, set)
		l.mu.Unlock()
		if h.until != 0 {
			l.note("hizo: the lease of %s is renewed until %s", ref.LeaseRole, time.Unix(h.until, 0).UTC().Format(time.RFC3339))
		}
		l.keep(ref.LeaseRole, set)
	}
	v, ok := set.Value(ref)
	if !ok {
		return secret.Bytes{}, errors.New("the lease has no such field")
	}
	return v.Clone(), nil
}

// keep renews a lease in the background, and drops it before its longest time is over.
func (l *leased) keep(role name.LeaseRole, set *leases.Set) {
	l.keeping.Go(func() {
		set.Keep(l.life, func(role name.LeaseRole, why error) {
			l.note("hizo: the lease of %s can't be renewed: %v", role, why)
			l.drop(role, set)
		})
	})
	longest := time.Unix(set.Leases()[0].GetMaxExpiresUnix(), 0)
	l.keeping.Go(func() {
		// The last tenth of the time is for getting a new lease and restarting the command.
		if Sleep(l.life, time.Until(longest)*9/10) {
			l.drop(role, set)
		}
	})
}

// drop makes the next call of credential get a new lease for a role.
func (l *leased) drop(role name.LeaseRole, set *leases.Set) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held[role] != set {
		return
	}
	delete(l.held, role)
	select {
	case l.ended <- struct{}{}:
	default:
	}
}

// close revokes all leases.
func (l *leased) close(ctx context.Context) error {
	l.end()
	l.keeping.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	var errs []error
	for _, set := range l.all {
		errs = append(errs, set.Close(ctx))
	}
	l.all = nil
	return errors.Join(errs...)
}
