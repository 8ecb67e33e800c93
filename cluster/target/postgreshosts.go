package target

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const pgPort = 5432

// postgres reads an option that lists servers. A call may meet a dead server of a list several times, so it waits less for each.
func (o *options) postgres(name string, like address) []pgServer {
	list, database, patience := o.addresses(name, like), o.text("database", "postgres"), 10*time.Second
	if len(list) > 1 {
		patience = 3 * time.Second
	}
	var servers []pgServer
	for _, a := range list {
		servers = append(servers, pgServer{a, database, patience})
	}
	return servers
}

// pgFound holds sessions at the servers of a list. Several addresses of one server get one session.
type pgFound struct {
	step
	primaries, standbys []*pgSession
	errs                []error // of the other servers
}

// pgFind connects to servers in their order, and asks each whether it takes writes, as libpq does for target_session_attrs=read-write.
// It stops at the first primary unless all is set.
func pgFind(ctx context.Context, s step, servers []pgServer, all bool, connect func(context.Context, pgServer) (*pgSession, error)) pgFound {
	found := pgFound{step: s}
	var seen []string
	for _, at := range servers {
		p, err := connect(ctx, at)
		if err == nil {
			if err = p.identify(ctx); err != nil || slices.Contains(seen, p.started) {
				p.close()
			}
		}
		switch {
		case err != nil:
			found.errs = append(found.errs, err)
			continue
		case slices.Contains(seen, p.started):
		case p.readOnly:
			found.standbys = append(found.standbys, p)
		default:
			found.primaries = append(found.primaries, p)
		}
		if seen = append(seen, p.started); !all && found.primaries != nil {
			break
		}
	}
	return found
}

// pgIdentity says what is at the other end of a session.
type pgIdentity struct {
	pooler, recovering, readOnly bool
	started                      string // when, to the microsecond: it tells servers apart
}

func (p *pgSession) identify(ctx context.Context) error {
	row, err := p.row(ctx, `SELECT pg_backend_pid(), pg_is_in_recovery(), current_setting('transaction_read_only'), extract(epoch FROM pg_postmaster_start_time())`)
	if row != nil {
		// A pooler makes up the process id that it announces at the login.
		p.pgIdentity = pgIdentity{row[0] != strconv.FormatUint(uint64(p.conn.PID()), 10), row[1] == "t", row[2] == "on", row[3]}
	}
	return err
}

func (f pgFound) close() {
	for _, p := range slices.Concat(f.primaries, f.standbys) {
		p.close()
	}
}

// only returns the session at the first primary, and closes all others.
func (f pgFound) only() (*pgSession, error) {
	if len(f.primaries) == 0 {
		f.close()
		return nil, f.failure()
	}
	pgFound{primaries: f.primaries[1:], standbys: f.standbys}.close()
	return f.primaries[0], nil
}

// failure says why no primary was found. The answer of a server says more than the silence of another.
func (f pgFound) failure() error {
	if len(f.errs) > 0 {
		return f.errs[max(0, slices.IndexFunc(f.errs, func(err error) bool { return !errors.Is(err, errPgDown) }))]
	}
	for _, p := range f.standbys {
		if !p.recovering {
			return f.passing(nil, "%s is read-only for %s: turn default_transaction_read_only off, or add the primary to option host", p.server, p.user)
		}
	}
	return f.passing(nil, "%s is a read-only standby: add the primary to option host", f.standbys[0].server)
}

// Answering begins a login at each server, because a server that is starting accepts connections already.
func (postgres) Answering(ctx context.Context, config map[string]string) int {
	c, _ := readPostgres(config) // Fence reports wrong options
	var n atomic.Int32
	var all sync.WaitGroup
	for _, at := range c.hosts {
		all.Go(func() {
			_, err := at.salt(ctx, "hizo_probe")
			if ctx.Err() == nil && (err == nil || !errors.Is(pgLoginError(ctx, c.step, at, err, "", false), errPgDown)) {
				n.Add(1)
			}
		})
	}
	for _, at := range c.companions {
		all.Go(func() {
			if conn, err := new(net.Dialer).DialContext(ctx, "tcp", at.String()); err == nil {
				_ = conn.Close() // nothing was sent
				n.Add(1)
			}
		})
	}
	all.Wait()
	return int(n.Load())
}

// errPgBehind marks the error of a standby or a pooler that does not have a change yet.
var errPgBehind = errors.New("behind the primary")

// pgAwait repeats f while it returns errPgBehind, with pauses of 1.3 s in all. That is enough for a healthy standby. For others the leader
// records the error and calls again.
func pgAwait(ctx context.Context, f func() error) error {
	for wait := 10 * time.Millisecond; ; wait *= 2 {
		err := f()
		if !errors.Is(err, errPgBehind) || wait > time.Second {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(wait):
		}
	}
}

// servers returns the servers of option host, and then those of option verify_at.
func (c *pgCall) servers() []pgServer { return slices.Concat(c.hosts, c.verifyAt) }

// excused reports whether an error of servers()[i] may be passed over. A server of option host may be down, or no rotation would finish
// after a fail-over. It replays the change when it comes back as a standby.
func (c *pgCall) excused(i int, err error) bool { return i < len(c.hosts) && errors.Is(err, errPgDown) }

// atEach calls f for all servers at the same time, and returns the results in the order of servers.
func (c *pgCall) atEach(f func(pgServer) error) []error {
	servers := c.servers()
	errs := make([]error, len(servers))
	var all sync.WaitGroup
	for i, at := range servers {
		all.Go(func() { errs[i] = f(at) })
	}
	all.Wait()
	return errs
}

// prove returns nil if a server accepts a password. A limit or a missing right that ends the session afterwards does not count.
func (c *pgCall) prove(ctx context.Context, at pgServer, l login) error {
	// This session does not have the attempt's name: it changes nothing, and the administrator may not be allowed to end it.
	s, err := pgConnect(ctx, c.step, at, l, "hizo verify")
	if errors.Is(err, errPgProven) {
		return nil
	} else if err != nil {
		return err
	}
	defer s.close()
	ctx, cancel := context.WithTimeout(ctx, at.patience)
	defer cancel()
	return pgError(ctx, c.step, at.address, s.exec(ctx, `SELECT 1`), l.username) // a pooler logs in at the server only for a query
}

// proveEverywhere proves a password at all servers. Only the primary's refusal is ErrRefused: a standby may be behind.
func (c *pgCall) proveEverywhere(ctx context.Context, l login) error {
	primary := sync.OnceValues(func() (int, error) {
		if len(c.hosts) == 1 {
			return 0, nil
		}
		s, err := c.primary(ctx, "hizo verify")
		switch admin := adminOf(c.a.Admin); {
		case refused(err) && admin.given() && admin.username != l.username: // this refusal says nothing about l
			return 0, c.passing(nil, "the primary can't be found, because the password of the administrator %s is refused", admin.username)
		case err != nil:
			return 0, final(err)
		}
		s.close()
		return slices.Index(c.hosts, s.server), nil
	})
	return pgAwait(ctx, func() error {
		errs := c.atEach(func(at pgServer) error { return c.prove(ctx, at, l) })
		if slices.ContainsFunc(errs, refused) {
			if i, err := primary(); err != nil {
				return err
			} else if errs[i] != nil {
				return final(errs[i])
			}
		}
		for i, err := range errs {
			switch {
			case err == nil, c.excused(i, err) && slices.Contains(errs[:len(c.hosts)], nil):
			case refused(err):
				return c.passing(errPgBehind, "%s does not accept the password of %s yet, and the primary does: its replay is behind, or it follows no primary", c.servers()[i], l.username)
			case errors.Is(err, errPgPooler):
				return pgMarked(err, errPgBehind)
			default:
				return err
			}
		}
		return nil
	})
}

// awaitRefusal waits until no server accepts a password any more.
func (c *pgCall) awaitRefusal(ctx context.Context, l login) error {
	if len(c.servers()) == 1 {
		return nil
	}
	return pgAwait(ctx, func() error {
		if i := slices.Index(c.atEach(func(at pgServer) error { return c.prove(ctx, at, l) }), nil); i >= 0 {
			return c.passing(errPgBehind, "%s still accepts the old password of %s: it is behind the primary", c.servers()[i], l.username)
		}
		return nil
	})
}
