package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/client/leases"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	leaseRole = "reader"
	leaseTTL  = 5 * time.Second
)

// setupLeases creates the lease role that lets the workload identity "job" obtain temporary Redis
// users.
func (w *Workload) setupLeases(ctx context.Context, c *client.Client) error {
	if w.Redis == nil {
		return nil
	}
	_, err := c.Leases().PutRole(ctx, &hizov1.PutLeaseRoleRequest{
		Vault: Vault, Name: leaseRole, Kind: "redis", Admin: Vault + "/" + testbed.RedisAdmin,
		TtlSeconds: int64(leaseTTL / time.Second), MaxTtlSeconds: 3 * int64(leaseTTL/time.Second),
		Config: map[string]string{
			"host": testbed.RedisHost, "port": testbed.RedisPort, "tls": "disable", "rules": "+ping",
		},
	})
	if err != nil {
		return err
	}
	return testbed.Permit(ctx, c, job, "lease", Vault)
}

// leases repeatedly obtains a lease and logs in to Redis with its credentials. It then either
// revokes the lease, renews and revokes it, or lets it expire.
func (w *Workload) leases(ctx context.Context, rng *rand.Rand) {
	if w.Redis == nil {
		return
	}
	n := 0
	w.loopAs(ctx, "lease", job, 20, func(c *client.Client) {
		w.lease(ctx, c, fmt.Sprintf("lease#%d", n), rng.IntN(3))
		n++
		testbed.Sleep(ctx, time.Duration(rng.IntN(200))*time.Millisecond)
	})
}

// issuing wraps a lease client to capture the audit sequence number of each issued lease. The
// `leases` package does not expose that number.
type issuing struct {
	hizov1.LeaseServiceClient
	audit uint64
}

func (i *issuing) Issue(
	ctx context.Context, req *hizov1.IssueLeaseRequest, opts ...grpc.CallOption,
) (*hizov1.IssueLeaseResponse, error) {
	r, err := i.LeaseServiceClient.Issue(ctx, req, opts...)
	i.audit = r.GetAuditSequence()
	return r, err
}

func (w *Workload) lease(ctx context.Context, c *client.Client, id string, end int) {
	service := &issuing{LeaseServiceClient: c.Leases()}
	timed := func(kind string, f func(ctx context.Context) error) history.Event {
		e := history.Event{Client: "lease", Principal: asJob, Kind: kind, Key: Vault + "/" + leaseRole, Token: id}
		e = w.record(ctx, e, func(ctx context.Context, e *history.Event) error {
			err := f(ctx)
			if kind == history.Lease {
				e.Audit = service.audit
			}
			return err
		})
		pause(ctx, e)
		return e
	}
	role := name.LeaseRole{Vault: Vault, Role: leaseRole}
	username := name.LeaseReference{LeaseRole: role, Field: name.LeaseUsername}
	password := name.LeaseReference{LeaseRole: role, Field: name.LeasePassword}
	var set *leases.Set
	begun := time.Now()
	if e := timed(history.Lease, func(ctx context.Context) (err error) {
		set, err = leases.Issue(ctx, service, "chaos", []name.LeaseReference{username})
		return err
	}); e.Outcome != history.OK {
		return
	}
	user, _ := set.Value(username)
	secret, _ := set.Value(password)
	w.canary(string(secret.Reveal()))
	login := w.Record.Begin(history.Event{Client: "lease", Kind: history.LeaseLogin, Token: id, Outcome: history.OK})
	if err := w.Redis.Login(ctx, string(user.Reveal()), string(secret.Reveal())); err != nil {
		login.Outcome, login.Reason = history.No, "REFUSED"
		if ctx.Err() != nil || time.Since(begun) > leaseTTL/2 {
			// a failed login is not a violation, because the lease may have expired by now
			login.Reason = "LATE"
		}
	}
	w.Record.End(login)
	lease := set.Leases()[0].GetId()
	if end == 1 {
		timed(history.LeaseRenew, func(ctx context.Context) error {
			_, err := service.Renew(ctx, &hizov1.RenewLeaseRequest{Id: lease})
			return err
		})
	}
	if end > 0 {
		timed(history.LeaseEnd, func(ctx context.Context) error {
			_, err := service.Revoke(ctx, &hizov1.RevokeLeasesRequest{Id: lease})
			return err
		})
	}
}

// CheckLeases runs after the faults have ended, and returns the number of leases issued. It checks
// that each lease's Redis user could log in, and that no such user remains after the leases have
// expired.
func (w *Workload) CheckLeases(ctx context.Context, events []history.Event) (issued int, violations []string) {
	if w.Redis == nil {
		return 0, nil
	}
	for _, e := range events {
		switch {
		case e.Kind == history.Lease && e.Outcome == history.OK:
			issued++
		case e.Kind == history.LeaseLogin && e.Reason == "REFUSED":
			violations = append(violations,
				fmt.Sprintf("lease: the user of %s, handed out by a call that had succeeded, does not log in", e.Token))
		}
	}
	c := w.admin()
	defer c.Close()
	// The timeout must exceed one minute. If the leader died while creating a Redis user, the
	// cluster takes that long to give up on the lease.
	ctx, cancel := context.WithTimeout(ctx, 100*time.Second)
	defer cancel()
	err := testbed.Await(ctx, "all leases are over", func(ctx context.Context) error {
		list, err := c.Leases().List(ctx, &hizov1.ListLeasesRequest{})
		for page := list; err == nil && page.GetNext() != ""; {
			page, err = c.Leases().List(ctx, &hizov1.ListLeasesRequest{After: page.GetNext()})
			list.Leases = append(list.Leases, page.GetLeases()...)
		}
		if err != nil {
			return err
		}
		users, err := w.Redis.Users(ctx)
		if err != nil {
			return err
		}
		users = slices.DeleteFunc(users, func(u string) bool {
			return slices.Contains([]string{"default", "admin", rotatedUser}, u)
		})
		// Ignore leases that are in the "revoking" state without an error. A lease stays in that
		// state for some minutes if the creation of its Redis user was never confirmed.
		left := slices.DeleteFunc(list.GetLeases(), func(l *hizov1.Lease) bool {
			return l.GetState() == "revoking" && l.GetLastError() == ""
		})
		if len(left) > 0 || len(users) > 0 {
			return fmt.Errorf("%d leases (%s) and these users in Redis: %s", len(left), leaseStates(list.GetLeases()),
				strings.Join(users, " "))
		}
		return nil
	})
	if err != nil {
		violations = append(violations, fmt.Sprintf("lease: %v", err))
	}
	return issued, violations
}

func leaseStates(list []*hizov1.Lease) string {
	var out []string
	for _, l := range list {
		out = append(out, fmt.Sprintf("%s %s %s", l.GetUsername(), l.GetState(), l.GetLastError()))
	}
	return strings.Join(out, ", ")
}
