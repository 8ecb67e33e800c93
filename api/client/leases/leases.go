// Package leases obtains dynamic credentials for one execution of a job, renews them while the job
// runs, and revokes them when the job exits.
package leases

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
)

// ErrMaxLifetime means that a lease can't be renewed, because it has reached the maximum lifetime
// that its lease role allows.
var ErrMaxLifetime = errors.New("the lease has lasted as long as its role allows: get a new one")

// Set holds the leases (dynamic credentials) for one execution of a job. It has one lease per lease
// role.
type Set struct {
	service hizov1.LeaseServiceClient
	held    map[name.LeaseRole]*held

	mu sync.Mutex // guards the field `lease` of each entry
}

type held struct {
	lease              *hizov1.Lease
	username, password secret.Bytes
}

// Issue obtains one lease for each distinct lease role in refs. The `execution` argument identifies
// the job's run in the audit log. The caller must run Set.Keep to renew the leases, and call
// Set.Close when done.
//
// If a lease cannot be obtained, Issue spends up to 10 seconds revoking the leases obtained so far.
// The returned error names the failed role, and wraps the RPC error (see client.Client.Invoke) or
// hybrid.ErrOpen. Revocation errors are included too.
func Issue(
	ctx context.Context, service hizov1.LeaseServiceClient, execution string, refs []name.LeaseReference,
) (*Set, error) {
	s := &Set{service: service, held: make(map[name.LeaseRole]*held)}
	for _, ref := range refs {
		if _, ok := s.held[ref.LeaseRole]; ok {
			continue
		}
		h, err := s.issue(ctx, execution, ref.LeaseRole)
		if err != nil {
			// If the revocation fails too, the leases expire on their own.
			back, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
			defer cancel()
			return nil, errors.Join(fmt.Errorf("%s%s: %w", name.LeaseScheme, ref.LeaseRole, err), s.Close(back))
		}
		s.held[ref.LeaseRole] = h
	}
	return s, nil
}

func (s *Set) issue(ctx context.Context, execution string, role name.LeaseRole) (*held, error) {
	key, err := hybrid.NewKey() // ephemeral key for this lease; the private key never leaves the process
	if err != nil {
		return nil, err
	}
	out, err := s.service.Issue(ctx, &hizov1.IssueLeaseRequest{
		Vault: role.Vault, Role: role.Role, ExecutionKey: key.Public(), Execution: execution,
	})
	if err != nil {
		return nil, err
	}
	from, err := inject.NewReceiver(key, out.GetResponseKey())
	if err != nil {
		return nil, err
	}
	h := &held{lease: out.GetLease()}
	to := inject.LeaseTarget{
		Cluster: out.GetClusterId(), Principal: h.lease.GetPrincipal(), Vault: role.Vault, Role: role.Role,
		Lease: h.lease.GetId(),
	}
	to.Field = name.LeaseUsername
	if h.username, err = inject.OpenLease(from, to, out.GetSealedUsername()); err != nil {
		return nil, err
	}
	to.Field = name.LeasePassword
	if h.password, err = inject.OpenLease(from, to, out.GetSealedPassword()); err != nil {
		return nil, err
	}
	return h, nil
}

// Value returns the user name or password that ref refers to. It returns false if the set has no
// lease for ref.LeaseRole. The value is not a copy, so Close wipes it.
func (s *Set) Value(ref name.LeaseReference) (secret.Bytes, bool) {
	h, ok := s.held[ref.LeaseRole]
	switch {
	case !ok:
		return secret.Bytes{}, false
	case ref.Field == name.LeaseUsername:
		return h.username, true
	}
	return h.password, true
}

// Leases returns the leases as last issued or renewed, in no particular order. The caller must not
// modify them.
func (s *Set) Leases() []*hizov1.Lease {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*hizov1.Lease
	for _, h := range s.held {
		out = append(out, h.lease)
	}
	return out
}

// Keep renews each lease after two thirds of its remaining time, and retries failures with a
// backoff of 1 s to 1 min. It returns when ctx is done or all leases are lost.
//
// Keep calls the `lost` callback once for each lease that can't be renewed, possibly from several
// goroutines at once. The callback receives one of these errors:
//   - ErrMaxLifetime, when the lease expires at its maximum lifetime;
//   - a *client.Error with hizov1.ReasonPermissionDenied, ReasonNotFound or ReasonExpired;
//   - the error of the last attempt to renew the lease before it expired.
func (s *Set) Keep(ctx context.Context, lost func(role name.LeaseRole, why error)) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for role, h := range s.held {
		wg.Go(func() {
			if err := s.keep(ctx, h); err != nil && ctx.Err() == nil {
				lost(role, err)
			}
		})
	}
}

// minBackoff and maxBackoff bound the pause between two attempts to renew a lease.
const (
	minBackoff = time.Second
	maxBackoff = time.Minute
)

func (s *Set) keep(ctx context.Context, h *held) error {
	for {
		s.mu.Lock()
		expires, longest := time.Unix(h.lease.GetExpiresUnix(), 0), time.Unix(h.lease.GetMaxExpiresUnix(), 0)
		s.mu.Unlock()
		left := time.Until(expires)
		if !expires.Before(longest) {
			if !wait(ctx, left) {
				return ctx.Err()
			}
			return ErrMaxLifetime
		}
		// If this machine's clock is ahead of the cluster's, even a renewed lease can seem expired.
		if !wait(ctx, max(left*2/3, minBackoff/2)) {
			return ctx.Err()
		}
		if err := s.renew(ctx, h, expires); err != nil {
			return err
		}
	}
}

// renew retries until it succeeds or fails permanently, or until the lease has expired.
func (s *Set) renew(ctx context.Context, h *held, expires time.Time) error {
	for pause := minBackoff; ; pause = min(2*pause, maxBackoff) {
		renewed, err := s.service.Renew(ctx, &hizov1.RenewLeaseRequest{Id: h.lease.GetId()})
		if err == nil {
			s.mu.Lock()
			h.lease = renewed
			s.mu.Unlock()
			return nil
		}
		if isPermanent(err) || !time.Now().Before(expires) {
			return err
		}
		if !wait(ctx, min(pause, time.Until(expires))) {
			return ctx.Err()
		}
	}
}

// isPermanent reports whether a retry of the renewal would fail with the same error.
func isPermanent(err error) bool {
	return client.IsReason(err, hizov1.ReasonPermissionDenied) || client.IsReason(err, hizov1.ReasonNotFound) ||
		client.IsReason(err, hizov1.ReasonExpired)
}

func wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Wipe overwrites the credentials. The leases can still be renewed and revoked.
func (s *Set) Wipe() {
	for _, h := range s.held {
		h.username.Wipe()
		h.password.Wipe()
	}
}

// Close wipes the credentials and revokes the leases. Call it after Keep has returned. It ignores
// leases that no longer exist, and returns the joined errors of the other revocations.
func (s *Set) Close(ctx context.Context) error {
	s.Wipe()
	var errs []error
	for role, h := range s.held {
		_, err := s.service.Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: h.lease.GetId()})
		if err != nil && !client.IsReason(err, hizov1.ReasonNotFound) {
			errs = append(errs, fmt.Errorf("revoke the lease of %s: %w", role, err))
		}
	}
	return errors.Join(errs...)
}
