package mariadb

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
)

// The database servers replicate accounts, so this package changes an account only on the primary
// and then waits for replication. A writable server is not necessarily the primary: a replica that
// is not read-only also accepts ALTER USER, but that change never reaches the primary.

// replicaLagTimeout is how long one step waits for a replica to catch up. After that the step
// fails, and is retried later.
const replicaLagTimeout = 2 * time.Second

// serverOptions are the options that list the servers.
type serverOptions struct {
	hosts    []target.Address // servers that may be the primary; only the primary has to be reachable
	verifyAt []target.Address // additional servers that must be reachable
	replica  bool             // allow changes at a server that is itself a replica
	// if set, runs on each server right after the login, without waiting for the other servers
	afterLogin func(context.Context, *server)
}

func readServerOptions(o *target.Options) serverOptions {
	like := o.Address(3306)
	return serverOptions{
		hosts: o.Addresses("host", like), verifyAt: o.Addresses("verify_at", like),
		replica: o.Choice("replica", "no", "yes") == "yes",
	}
}

func destinations(config map[string]string) []string {
	r := readServerOptions(target.ReadOptions(config))
	return target.HostPorts(r.hosts, r.verifyAt)
}

// server is one of the configured servers.
type server struct {
	*session       // connection as the administrator; if err is set, only addr and Step are valid
	err      error // error from connecting or logging in
	required bool  // the server is listed in the "verify_at" option
	state    map[string]string
	replica  bool
	// maybeReplica is set if the server may be a replica: it has been one at some point since it
	// started, and the administrator lacks the privilege to check whether it still is.
	maybeReplica bool
}

// number returns the numeric value of a server variable that readState has loaded.
func (s *server) number(name string) float64 {
	n, _ := strconv.ParseFloat(s.state[name], 64) // 0 if the server has no such variable
	return n
}

func (s *server) galera() bool { return s.state["WSREP_ON"] == "ON" }

// readState determines whether the server is a primary or a replica. The Slave_running variable
// alone cannot tell, because it turns OFF as soon as a replica loses its primary.
func (s *server) readState(ctx context.Context) error {
	if err := s.checkVersion(ctx); err != nil {
		return err
	}
	if s.Kind == kindMySQL {
		return s.readMySQLState(ctx)
	}
	err := s.readVariables(ctx,
		`SELECT CONCAT(VARIABLE_NAME, '=', VARIABLE_VALUE) FROM information_schema.GLOBAL_STATUS WHERE VARIABLE_NAME IN
		('SLAVES_RUNNING', 'SLAVES_CONNECTED', 'SLAVE_HEARTBEAT_PERIOD', 'WSREP_CLUSTER_SIZE', 'WSREP_CLUSTER_STATE_UUID')
		UNION ALL SELECT CONCAT(VARIABLE_NAME, '=', VARIABLE_VALUE) FROM information_schema.GLOBAL_VARIABLES WHERE VARIABLE_NAME IN
		('READ_ONLY', 'WSREP_ON', 'HOSTNAME', 'PORT', 'SERVER_ID', 'MAX_PASSWORD_ERRORS')`)
	if err != nil {
		return err
	}
	if s.replica = s.number("SLAVES_RUNNING") > 0; s.replica {
		return nil
	}
	// Unlike SLAVES_RUNNING, this query also detects a replica whose replication is stopped.
	sources, err := s.column(ctx, "SHOW ALL SLAVES STATUS")
	if hasErrorNumber(err, 1227) {
		s.maybeReplica, err = s.number("SLAVE_HEARTBEAT_PERIOD") > 0 && s.number("SLAVES_CONNECTED") == 0, nil
	}
	s.replica = len(sources) > 0
	return describeError(ctx, s.Step, s.addr, err, "")
}

// readVariables fills s.state from a query whose rows have the form NAME=VALUE.
func (s *server) readVariables(ctx context.Context, query string) error {
	lines, err := s.column(ctx, query)
	s.state = map[string]string{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, "=")
		s.state[name] = value
	}
	return describeError(ctx, s.Step, s.addr, err, "")
}

// passwordRule returns the authentication rule for a password, with the server's hash settings.
func (s *server) passwordRule(plugin string, password secret.Bytes) authRule {
	return passwordRule(plugin, password, int(s.number("DIGEST_ROUNDS")))
}

// identity returns a string that identifies the server, regardless of the address used to reach it.
// All nodes of a Galera cluster have the same identity.
func (s *server) identity() string {
	if s.galera() {
		return s.state["WSREP_CLUSTER_STATE_UUID"]
	}
	return s.state["HOSTNAME"] + " " + s.state["PORT"] + " " + s.state["SERVER_ID"]
}

// group holds a connection to each server, for one rotation step or lease operation.
type group struct {
	servers []*server // the servers of the "host" option, followed by those of "verify_at"
	primary *server
	err     error // reason why no primary was found
}

func (g *group) close() {
	for _, s := range g.servers {
		if s.Conn != nil {
			s.close()
		}
	}
}

// connect logs in to all servers, and finds the primary. See openSession for the `name` and
// `multiStatements` arguments.
func (m serverOptions) connect(
	ctx context.Context, s target.Step, admin target.Login, name string, multiStatements bool,
) *group {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // cancels only the logins; established sessions stay open
	all := slices.Concat(m.hosts, m.verifyAt)
	g := &group{}
	for i, a := range all {
		g.servers = append(g.servers, &server{session: &session{addr: a, Step: s}, required: i >= len(m.hosts)})
	}
	visit := func(ctx context.Context, i int, enough func()) error {
		session, err := openSession(ctx, s, all[i], admin, name, multiStatements)
		if err == nil {
			g.servers[i].session = session
			err = g.servers[i].readState(ctx)
		}
		if err == nil && m.afterLogin != nil {
			m.afterLogin(ctx, g.servers[i])
		}
		if i < len(m.hosts) && err == nil && m.checkWritable(g.servers[i]) == nil {
			enough()
		}
		return err
	}
	for i, err := range s.VisitAll(ctx, all, len(m.hosts), target.Patience, visit) {
		g.servers[i].err = err
	}
	g.primary, g.err = m.choosePrimary(s, g.servers[:len(m.hosts)])
	return g
}

// checkWritable returns nil if accounts may be changed at a server.
func (m serverOptions) checkWritable(s *server) error {
	// Errors are permanent only if a single host is configured. With several hosts, a failover may
	// be in progress, so a retry may succeed.
	var mark error
	if len(m.hosts) == 1 {
		mark = target.ErrPermanent
	}
	switch {
	case s.err != nil:
		return s.err
	case s.replica && !m.replica:
		return s.Transient(mark,
			"%s is a replica: name the primary in option host too (host=a,b,c); in a chain or a ring, set replica=yes",
			s.addr)
	case s.state["READ_ONLY"] != "OFF":
		return s.Transient(nil, "%s is read-only (read_only): name the primary in option host too (host=a,b,c)", s.addr)
	case s.maybeReplica && !m.replica && len(m.hosts) == 1:
		return s.Transient(nil,
			"%s may be a replica whose replication is stopped: the administrator needs SLAVE MONITOR on *.* to see that", s.addr)
	}
	return nil
}

func (m serverOptions) choosePrimary(s target.Step, hosts []*server) (primary *server, _ error) {
	var unreached, unfit error
	for _, host := range hosts {
		switch err := m.checkWritable(host); {
		case err != nil:
			unreached, unfit = cmp.Or(unreached, host.err), cmp.Or(unfit, err)
		case primary == nil:
			primary = host
		case !m.replica && host.identity() != primary.identity():
			return nil, s.Transient(nil,
				"both %s and %s look like a primary: let one of them replicate, or set read_only there",
				primary.addr, host.addr)
		}
	}
	if primary == nil {
		return nil, cmp.Or(unreached, unfit)
	}
	return primary, nil
}

// forEachOther calls f for each server except the primary, and stops at the first error. It skips
// servers in the "host" option that are down, because they receive the changes through replication
// when they return.
func (g *group) forEachOther(f func(*server) error) error {
	for _, s := range g.servers {
		switch {
		case s == g.primary || s.down() && !s.required:
		case s.err != nil:
			return s.err
		default:
			if err := f(s); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *server) down() bool {
	return s.err != nil && !errors.Is(s.err, errRejected) && !target.IsPermanent(s.err) && !target.IsBlocked(s.err)
}

// waitForRules polls an account's authentication rules on a server until the `wanted` callback
// returns true. The callback gets nil if the account does not exist. Polling with logins instead
// would be unsafe, because repeated failed logins block the account (max_password_errors).
func (g *group) waitForRules(ctx context.Context, s *server, a accountName, wanted func([]authRule) bool) error {
	for end := time.Now().Add(replicaLagTimeout); ; {
		last := time.Now().After(end)
		caughtUp := last && g.caughtUp(ctx, s)
		rules, err := s.rules(ctx, a)
		switch {
		case err != nil && !errors.Is(err, errNoAccount):
			return err
		case wanted(rules):
			return nil
		case caughtUp:
			return s.Permanent("%s has caught up with the primary, but %s differs there: check its replication filters, such as replicate_do_db", s.addr, a)
		case last:
			return s.Transient(nil, "%s does not have the change of %s yet: its replication lags or is stopped", s.addr,
				a)
		}
		if err := target.Pause(ctx); err != nil {
			return s.NetworkError(ctx, s.addr, err)
		}
	}
}

// caughtUp reports whether a replica is known to have applied the primary's whole binary log.
func (g *group) caughtUp(ctx context.Context, s *server) bool {
	positionQuery, behindQuery := "SELECT @@gtid_binlog_pos", "SELECT MASTER_GTID_WAIT(?, 0)"
	if s.Kind == kindMySQL {
		positionQuery = "SELECT @@global.gtid_executed FROM DUAL WHERE @@gtid_mode = 'ON'"
		behindQuery = "SELECT NOT GTID_SUBSET(?, @@global.gtid_executed)"
	}
	var position string
	var behind int
	return s.replica && g.primary != nil &&
		g.primary.QueryRowContext(ctx, positionQuery).Scan(&position) == nil &&
		s.QueryRowContext(ctx, behindQuery, position).Scan(&behind) == nil && behind == 0
}
