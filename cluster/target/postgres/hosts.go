package postgres

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

const defaultPort = 5432

// patience is shorter than target.Patience, because one rotation step may wait for an unreachable
// server several times.
const patience = 3 * time.Second

// readServers reads an option that lists servers.
func readServers(o *target.Options, name string, like target.Address) (servers []server) {
	list, database := o.Addresses(name, like), o.Text("database", "postgres")
	for _, a := range list {
		servers = append(servers, server{a, database, name == "verify_at"})
	}
	return servers
}

// visitAll calls f for all servers at the same time, and returns the errors in the same order. Once
// f has returned true for a server of the "host" option, servers that hang are skipped (see
// target.Step.VisitAll). The servers of that option must come first.
func visitAll(
	ctx context.Context, s target.Step, servers []server, f func(ctx context.Context, i int) (bool, error),
) []error {
	hosts := slices.IndexFunc(servers, func(at server) bool { return at.required })
	if hosts < 0 {
		hosts = len(servers)
	}
	return s.VisitAll(ctx, addressesOf(servers), hosts, patience, func(ctx context.Context, i int, enough func()) error {
		if hosts == 0 {
			enough()
		}
		ok, err := f(ctx, i)
		if ok && i < hosts {
			enough()
		}
		return err
	})
}

func addressesOf(servers []server) (all []target.Address) {
	for _, s := range servers {
		all = append(all, s.Address)
	}
	return all
}

// discovery holds one session for each reachable server in a list. Addresses that lead to the same
// server share one session.
type discovery struct {
	target.Step
	primaries, standbys []*session
	failed              []server // servers that could not be connected to
	errs                []error  // one error for each of them
}

// discover connects to the servers, and asks each whether it accepts writes, as libpq does for
// target_session_attrs=read-write. Unless the `all` argument is true, it tries them in order and
// stops at the first primary.
func discover(
	ctx context.Context, s target.Step, servers []server, all bool,
	connect func(context.Context, server) (*session, error),
) discovery {
	sessions := make([]*session, len(servers))
	isPrimary := func(ctx context.Context, i int) (_ bool, err error) {
		sessions[i], err = connect(ctx, servers[i])
		return err == nil && !sessions[i].readOnly, err
	}
	var errs []error
	if all {
		errs = visitAll(ctx, s, servers, isPrimary)
	} else {
		_, errs = s.FindFirst(ctx, addressesOf(servers), patience, isPrimary)
	}
	found := discovery{Step: s}
	var seen []string
	for i, err := range errs {
		p := sessions[i]
		switch {
		case err != nil:
			if p != nil { // the login succeeded just as the server was skipped
				p.close()
			}
			found.failed, found.errs = append(found.failed, servers[i]), append(found.errs, err)
			continue
		case slices.Contains(seen, p.started):
			p.close()
		case p.readOnly:
			found.standbys = append(found.standbys, p)
		default:
			found.primaries = append(found.primaries, p)
		}
		seen = append(seen, p.started)
	}
	return found
}

// isDown reports whether err means that a server is down, and not just slow.
func isDown(err error) bool { return errors.Is(err, errDown) && !errors.Is(err, target.ErrSkipped) }

func (f discovery) close() {
	for _, p := range slices.Concat(f.primaries, f.standbys) {
		p.close()
	}
}

// firstPrimary returns the session on the first primary, and closes all other sessions.
func (f discovery) firstPrimary() (*session, error) {
	if len(f.primaries) == 0 {
		f.close()
		return nil, f.failure()
	}
	discovery{primaries: f.primaries[1:], standbys: f.standbys}.close()
	return f.primaries[0], nil
}

// failure returns an error that explains why no primary was found. If there are several errors, it
// prefers one from a server that responded.
func (f discovery) failure() error {
	if len(f.errs) > 0 {
		return f.errs[max(0, slices.IndexFunc(f.errs, func(err error) bool { return !errors.Is(err, errDown) }))]
	}
	for _, p := range f.standbys {
		if !p.recovering {
			return f.Transient(nil,
				"the whole server %s is read-only (default_transaction_read_only): add the primary to option host",
				p.server)
		}
	}
	return f.Transient(nil, "%s is a read-only standby: add the primary to option host", f.standbys[0].server)
}

// CountReachable returns the number of servers that respond when a login is started. A successful
// TCP connection would not be enough, because a server accepts connections while it is still
// starting up.
func (rotator) CountReachable(ctx context.Context, config map[string]string) int {
	c, _ := readOptions(config) // ignore invalid options here; the Fence step reports them
	var n atomic.Int32
	var all sync.WaitGroup
	for _, at := range c.hosts {
		all.Go(func() {
			err := target.Recover(c.Kind, func() error {
				_, err := at.salt(ctx, "hizo_probe")
				return err
			})
			if ctx.Err() == nil && !target.IsBlocked(err) &&
				(err == nil || !errors.Is(loginError(ctx, c.Step, at, err, "", false), errDown)) {
				n.Add(1)
			}
		})
	}
	for _, at := range c.companions {
		all.Go(func() {
			if conn, err := outbound.Dial(ctx, outbound.HTTPS.IfTLS(at.TLS), at.String()); err == nil {
				_ = conn.Close() // nothing was sent, so a close error is harmless
				n.Add(1)
			}
		})
	}
	all.Wait()
	return int(n.Load())
}

// errBehind marks an error from a standby or a connection pooler that has not yet received a change
// from the primary.
var errBehind = errors.New("behind the primary")

// retryWhileBehind retries f while it returns errBehind, for about 1.3 s in total. That is enough
// for a healthy standby to catch up. After that it returns the error, and the whole step is retried
// later.
func retryWhileBehind(ctx context.Context, f func() error) error {
	for wait := 10 * time.Millisecond; ; wait *= 2 {
		err := f()
		if !errors.Is(err, errBehind) || wait > time.Second {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(wait):
		}
	}
}

// servers returns the servers of the "host" option, followed by those of "verify_at".
func (c *call) servers() []server { return slices.Concat(c.hosts, c.verifyAt) }

// canSkip reports whether an error from servers()[i] can be ignored. A server in the "host" option
// is allowed to be down, so that rotations still finish after a failover. The skipped server gets
// the change through replication when it comes back.
func (c *call) canSkip(i int, err error) bool { return i < len(c.hosts) && errors.Is(err, errDown) }

// forEachServer calls f for all servers at the same time, and returns the results in the order of
// servers.
func (c *call) forEachServer(ctx context.Context, f func(context.Context, server) error) []error {
	servers := c.servers()
	return visitAll(ctx, c.Step, servers, func(ctx context.Context, i int) (bool, error) {
		err := f(ctx, servers[i])
		return !errors.Is(err, errDown), err
	})
}

// verifyLogin returns nil if a server accepts a password, even if a connection limit or a missing
// privilege closes the session afterwards.
func (c *call) verifyLogin(ctx context.Context, at server, l target.Login) error {
	// Use a different session name than the rest of the rotation (c.SessionName). openExclusive
	// terminates all sessions with that name, and the administrator might lack the privilege to
	// terminate this session.
	s, err := openSession(ctx, c.Step, at, l, "hizo verify")
	if errors.Is(err, errAuthenticated) {
		return nil
	} else if err != nil {
		return err
	}
	defer s.close()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // a pooler queues the query if it cannot log in
	defer cancel()
	// Send a query, because a connection pooler does not log in to PostgreSQL until the first
	// query.
	err = s.exec(ctx, `SELECT 1`)
	// These errors do not mean that the password is wrong. They are caused by the role's own
	// settings: a timeout, or an isolation level that a standby does not support.
	if slices.Contains([]string{"57014", "57P05", "25P04", "0A000"}, sqlState(err)) {
		return nil
	}
	return describeError(ctx, c.Step, at.Address, err, l.Username)
}

// verifyEverywhere checks a password on all servers. It returns ErrRejected only if the primary
// rejects the password. A rejection by a standby may just mean that the standby lags.
func (c *call) verifyEverywhere(ctx context.Context, l target.Login) error {
	primary := sync.OnceValues(func() (int, error) {
		if len(c.hosts) == 1 {
			return 0, nil
		}
		s, err := c.primary(ctx, "hizo verify")
		switch admin := target.AdminLogin(c.Attempt.Admin); {
		// the rejected password is the administrator's, not the one being verified
		case target.IsRejected(err) && admin.IsSet() && admin.Username != l.Username:
			return 0, c.Transient(nil,
				"the primary can't be found, because the password of the administrator %s is rejected", admin.Username)
		case err != nil:
			return 0, target.PermanentIfRejected(err)
		}
		s.close()
		return slices.Index(c.hosts, s.server), nil
	})
	return retryWhileBehind(ctx, func() error {
		errs := c.forEachServer(ctx, func(ctx context.Context, at server) error { return c.verifyLogin(ctx, at, l) })
		if slices.ContainsFunc(errs, target.IsRejected) {
			i, err := primary()
			if err != nil {
				return err
			}
			if errors.Is(errs[i], errDown) { // the primary was skipped, because it is slower than a standby
				errs[i] = c.verifyLogin(ctx, c.hosts[i], l)
			}
			if errs[i] != nil {
				return target.PermanentIfRejected(errs[i])
			}
		}
		for i, err := range errs {
			switch {
			case err == nil, c.canSkip(i, err) && slices.Contains(errs[:len(c.hosts)], nil):
			case target.IsRejected(err):
				return c.Transient(errBehind,
					"%s does not accept the password of %s yet, and the primary does: its replay is behind, or it follows no primary", c.servers()[i], l.Username)
			case errors.Is(err, errPooler):
				return target.Annotate(err, errBehind, "")
			default:
				return err
			}
		}
		return nil
	})
}

// awaitRejection waits until no server accepts a password any more.
func (c *call) awaitRejection(ctx context.Context, l target.Login) error {
	if len(c.servers()) == 1 {
		return nil
	}
	return retryWhileBehind(ctx, func() error {
		errs := c.forEachServer(ctx, func(ctx context.Context, at server) error { return c.verifyLogin(ctx, at, l) })
		if i := slices.IndexFunc(errs, target.IsBlocked); i >= 0 {
			return errs[i]
		}
		if i := slices.Index(errs, nil); i >= 0 {
			return c.Transient(errBehind, "%s still accepts the old password of %s: it is behind the primary",
				c.servers()[i], l.Username)
		}
		return nil
	})
}
