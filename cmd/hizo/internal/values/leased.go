package values

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
)

// Leases holds the leases (temporary credentials) of one `hizo run` command or agent. Each lease
// role has one current lease, which is renewed in the background. If that lease is lost or nears
// its maximum TTL, the next Fetch replaces it. Replaced leases are not revoked until Close, because
// the command may still be using them.
type Leases struct {
	cluster   *client.Client
	service   hizov1.LeaseServiceClient
	execution string
	note      func(format string, args ...any)
	baseCtx   context.Context // context of the background renewals
	end       context.CancelFunc
	changed   chan struct{} // signaled when Drop discards a current lease, or a slow request ends
	keeping   sync.WaitGroup
	// requests holds the running request for a lease of each role. Only getWithin accesses it.
	requests map[name.LeaseRole]chan error

	mu   sync.Mutex
	held map[name.LeaseRole]*leases.Set // the current lease of each role
	// all leases, including those that are no longer current; Close revokes them
	all  []*leases.Set
	lost map[*leases.Set]bool // the leases that could not be renewed
	// revoked holds the roles whose last lease the cluster has denied.
	revoked map[name.LeaseRole]bool
}

// NewLeases returns an empty Leases. The `service` client issues the leases, and must share its
// connection with the `cluster` client.
func NewLeases(
	cluster *client.Client, service hizov1.LeaseServiceClient, execution string, note func(format string, args ...any),
) *Leases {
	l := &Leases{
		cluster: cluster, service: service, execution: execution, note: note, changed: make(chan struct{}, 1),
		held: map[name.LeaseRole]*leases.Set{}, lost: map[*leases.Set]bool{},
		requests: map[name.LeaseRole]chan error{}, revoked: map[name.LeaseRole]bool{},
	}
	l.baseCtx, l.end = context.WithCancel(context.Background())
	return l
}

// getWithin is like Get, but fails if a new lease is not issued by the deadline. The request then
// continues in the background and signals l.changed when it ends. The next call returns its result.
func (l *Leases) getWithin(role name.LeaseRole, deadline time.Time) (*leases.Set, error) {
	l.mu.Lock()
	set := l.held[role]
	l.mu.Unlock()
	if set != nil {
		delete(l.requests, role)
		return set, nil
	}
	result, earlier := l.requests[role]
	if !earlier {
		result = make(chan error, 1)
		l.requests[role] = result
		l.keeping.Go(func() {
			var err error
			set, err = l.Get(l.baseCtx, role)
			result <- err
			if !time.Now().Before(deadline) {
				l.signal()
			}
		})
	}
	select {
	case err := <-result:
		delete(l.requests, role)
		if earlier && err == nil { // that lease may have been dropped and wiped since
			return l.getWithin(role, deadline)
		}
		return set, err
	case <-time.After(max(time.Until(deadline), time.Millisecond)): // prefer a result that is ready
		return nil, fmt.Errorf("%s%s: the new lease has not been issued yet", name.LeaseScheme, role)
	}
}

// Get returns the current lease of a role, issuing a lease if the role has none. It must not be
// called concurrently for the same role.
func (l *Leases) Get(ctx context.Context, role name.LeaseRole) (*leases.Set, error) {
	l.mu.Lock()
	set := l.held[role]
	l.mu.Unlock()
	if set == nil {
		var err error
		h := &holder{LeaseServiceClient: l.service, cluster: l.cluster}
		if set, err = leases.Issue(ctx, h, l.execution, []name.LeaseReference{{LeaseRole: role}}); err != nil {
			return nil, err
		}
		l.mu.Lock()
		l.held[role], l.revoked[role] = set, false
		l.all = append(l.all, set)
		l.mu.Unlock()
		if h.until != 0 {
			l.note("hizo: the lease of %s is renewed until %s", role, time.Unix(h.until, 0).UTC().Format(time.RFC3339))
		}
		l.keep(role, set)
	}
	return set, nil
}

// Holds reports whether the given lease is still the role's current lease.
func (l *Leases) Holds(role name.LeaseRole, set *leases.Set) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[role] == set
}

// ValidUntil returns the time until which a lease will keep being renewed. Renewal continues even
// after the lease has been replaced. If the lease can no longer be renewed, ValidUntil returns the
// current time.
func (l *Leases) ValidUntil(set *leases.Set) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost[set] {
		return time.Now()
	}
	return time.Unix(set.Leases()[0].GetMaxExpiresUnix(), 0)
}

// keep renews a lease in the background. Shortly before the lease reaches its maximum TTL, it is
// dropped so that a new lease is issued.
func (l *Leases) keep(role name.LeaseRole, set *leases.Set) {
	l.keeping.Go(func() {
		set.Keep(l.baseCtx, func(role name.LeaseRole, why error) {
			l.note("hizo: the lease of %s can't be renewed: %v", role, why)
			l.mu.Lock()
			l.lost[set] = true
			l.mu.Unlock()
			l.drop(role, set, client.IsDenial(why))
		})
	})
	longest := time.Unix(set.Leases()[0].GetMaxExpiresUnix(), 0)
	l.keeping.Go(func() {
		// The last tenth of the lifetime is reserved for issuing a new lease and restarting the
		// command.
		if Sleep(l.baseCtx, time.Until(longest)*9/10) {
			l.Drop(role, set)
		}
	})
}

// Drop discards a role's current lease, so that the next call to Get issues a new lease.
func (l *Leases) Drop(role name.LeaseRole, set *leases.Set) { l.drop(role, set, false) }

// wasRevoked reports whether the cluster has denied the last lease of a role.
func (l *Leases) wasRevoked(role name.LeaseRole) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.revoked[role]
}

func (l *Leases) drop(role name.LeaseRole, set *leases.Set, denied bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.held[role] != set {
		return
	}
	delete(l.held, role)
	l.revoked[role] = denied
	l.signal()
}

func (l *Leases) signal() {
	select {
	case l.changed <- struct{}{}:
	default:
	}
}

// denialWait is how long dropDenied waits. The cluster denies a renewal before it contacts the
// database, so a renewal that takes longer is usually waiting for the database.
const denialWait = time.Second

// dropDenied asks the cluster whether each current lease is still allowed, by renewing it, and
// drops the leases that are denied. After denialWait, the renewals continue in the background. It
// also wipes the credentials of all leases that are not current, so it must not be called
// concurrently with any use of the credentials.
func (l *Leases) dropDenied() {
	var running []chan struct{}
	l.mu.Lock()
	for role, set := range l.held {
		done, id := make(chan struct{}), set.Leases()[0].GetId()
		running = append(running, done)
		l.keeping.Go(func() {
			defer close(done)
			if client.IsDenial(withRelogin(l.cluster, func() error {
				_, err := l.service.Renew(l.baseCtx, &hizov1.RenewLeaseRequest{Id: id})
				return err
			})) {
				l.drop(role, set, true)
			}
		})
	}
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(l.baseCtx, denialWait)
	defer cancel()
	for _, done := range running {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	l.mu.Lock()
	held, all := maps.Clone(l.held), slices.Clone(l.all)
	l.mu.Unlock()
	for _, set := range all {
		if !slices.Contains(slices.Collect(maps.Values(held)), set) {
			set.Wipe()
		}
	}
}

// Close revokes all leases.
func (l *Leases) Close(ctx context.Context) error {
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
