package redis

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/transport/outbound"
)

// Redis does not replicate accounts. So each call discovers all servers of the deployment, and
// changes each of them.
//
// Discovery alone would miss a replica that is down, because the primary stops listing such a
// replica. So Hizo stores the discovered addresses on the Redis servers for later calls. The
// addresses are written as the key patterns of a disabled ACL user:
//
//	user hizo-servers-1a2b3c4d off ~10.0.0.1:6379 ~10.0.0.2:6379 -@all
//
// The ACL user's name is derived from the configured addresses. If the ACL file is copied to
// another deployment, the stored list is therefore ignored there.

// maxServers is the maximum number of servers that one call connects to.
const maxServers = 1000

// serverOptions configure how the servers are discovered, and how their accounts are persisted.
type serverOptions struct {
	like             target.Address // default port and TLS settings for the addresses of the servers
	named, sentinels []target.Address
	master           string // the name by which the sentinels know the primary
	find             bool
	ignored          map[string]bool // by HOST:PORT; `named` has none of these
	networks         []netip.Prefix
	// name of the disabled ACL user whose key patterns store the discovered server addresses
	listUser     string
	save         string
	skipsSlow    bool // once the primary has responded, wait only briefly for the other servers
	needsPrimary bool // the call fails without a primary, so the replicas need no time of their own
	// if set, runs on each server right after the login, without waiting for the other servers
	afterLogin func(context.Context, *node) error
}

func readServerOptions(o *target.Options) serverOptions {
	r := serverOptions{
		like: o.OptionalAddress(6379), master: o.Text("master", ""), find: o.Choice("servers", "all", "named") == "all",
		save: readSaveMode(o),
	}
	r.named = append(o.Addresses("host", r.like), o.Addresses("verify_at", r.like)...)
	r.ignored = map[string]bool{}
	for _, a := range o.Addresses("ignore", r.like) {
		r.ignored[a.String()] = true
	}
	sentinel := r.like
	sentinel.Port = 26379
	r.sentinels = o.Addresses("sentinels", sentinel)
	switch {
	case (r.sentinels == nil) != (r.master == ""):
		o.Fail("options sentinels and master belong together: sentinels=a,b,c master=NAME")
	case r.sentinels == nil && r.like.Host == "":
		o.Fail("option host is missing")
	case r.sentinels != nil && !r.find:
		o.Fail("option sentinels is of no use with servers=named")
	}
	for _, text := range o.List("networks") {
		network, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			o.Fail("option networks: %q is not a network such as 10.0.3.0/24", text)
		}
		r.networks = append(r.networks, network)
	}
	r.listUser = fmt.Sprintf("hizo-servers-%.4x", sha256.Sum256(fmt.Append(nil, r.named, r.sentinels, r.master)))
	r.named = slices.DeleteFunc(r.named, func(a target.Address) bool { return r.ignored[a.String()] })
	return r
}

func destinations(config map[string]string) []string {
	r := readServerOptions(target.ReadOptions(config))
	return target.HostPorts(r.named, r.sentinels)
}

// node is a Redis server with a connection that is authenticated as the administrator.
type node struct {
	*connection
	primary   bool
	neighbors []string // HOST:PORT of the other servers that this server currently knows
	stored    []string // HOST:PORT of the servers that earlier calls discovered
	account   *aclUser // the rotated account, once it has been read
}

// group holds a connection to each server, for one rotation step or lease operation.
type group struct {
	servers []*node
	found   []string // HOST:PORT of all discovered servers
	// one error for each server that is unreachable, or that failed to list its primary, replicas
	// or cluster nodes
	errs   []error
	cancel func()
}

func (g *group) close() {
	for _, s := range g.servers {
		s.close()
	}
	g.cancel()
}

func (g *group) hasPrimary() bool {
	return slices.ContainsFunc(g.servers, func(s *node) bool { return s.primary })
}

// each calls f for every server, and continues after errors. It returns the first error.
func (g *group) each(f func(*node) error) (first error) {
	for _, s := range g.servers {
		first = cmp.Or(first, f(s))
	}
	return first
}

// connect logs in to the configured servers and those that the sentinels report, then to the
// servers that all those report, and so on. The returned group always contains at least one primary
// or at least one error.
func (r serverOptions) connect(ctx context.Context, s target.Step, admin target.Value) *group {
	ctx, cancel := context.WithCancel(ctx)
	g := &group{cancel: cancel}
	seen := map[string]bool{}
	for _, a := range r.named {
		seen[a.String()] = true
	}
	discovered, err := r.askSentinels(ctx, s, target.Fields{
		UsernameField: "sentinel_username", PasswordField: "sentinel_password",
	}.LoginOf(admin))
	if err != nil {
		g.errs = append(g.errs, err)
	}
	visit := func(named, found []target.Address) {
		all := slices.Concat(named, found)
		servers := make([]*node, len(all))
		optional := 0
		if r.skipsSlow {
			optional = len(all)
		}
		one := func(ctx context.Context, i int, enough func()) (err error) {
			if g.hasPrimary() || len(g.servers) > 0 && !r.needsPrimary {
				enough() // leave time for the servers of the earlier rounds
			}
			servers[i], err = r.visit(ctx, s, all[i], i >= len(named), target.AdminLogin(admin))
			if err == nil && r.afterLogin != nil {
				err = r.afterLogin(ctx, servers[i])
			}
			if err == nil && servers[i].primary {
				enough()
			}
			return err
		}
		for i, err := range s.VisitAll(ctx, all, optional, target.Patience, one) {
			if server := servers[i]; server != nil {
				same := func(other *node) bool { return other.remote == server.remote }
				if i >= len(named) && slices.ContainsFunc(g.servers, same) {
					server.close()
					continue
				}
				g.servers, seen[server.remote] = append(g.servers, server), true
				discovered = append(append(discovered, server.neighbors...), server.stored...)
			} else if i >= len(named) || len(named) > 1 {
				err = target.Annotate(err, nil,
					fmt.Sprintf("; if no job uses %s any more, add it to option ignore", all[i]))
			}
			if err != nil {
				g.errs = append(g.errs, err)
			}
		}
	}
	limit := maxServers
	if !outbound.AllowlistOf(ctx).Unrestricted {
		limit = outbound.MaxDestinations
	}
	for named := r.named; len(named)+len(discovered) > 0; named = nil {
		var next []target.Address
		for _, text := range discovered {
			a, ok := r.like.WithHost(text)
			if r.ignored[a.String()] || slices.Contains(g.found, a.String()) {
				continue
			}
			if !ok || !hostPattern.MatchString(a.Host) || len(g.found) == limit {
				g.errs = append(g.errs,
					s.Permanent("the servers name an address that is not valid, or more than %d: list them in option host, and set servers=named", limit))
				visit(named, nil)
				return g
			}
			if g.found = append(g.found, a.String()); !seen[a.String()] {
				next = append(next, a)
			}
		}
		discovered = nil
		visit(named, next)
	}
	if g.errs == nil && !g.hasPrimary() {
		g.errs = append(g.errs, s.Permanent("each of the servers is a replica: add the primary to option host"))
	}
	return g
}

// hostPattern matches the host names that Hizo accepts from a server. The pattern is strict because
// the names are copied into error messages.
var hostPattern = regexp.MustCompile(`^[A-Za-z0-9_.:-]{1,253}$`)

// resolveTrusted checks that it is safe to send the administrator's password to a discovered
// address, and returns the address to connect to. The check is needed because a replica can
// announce any address. If the check relied on DNS, the result holds the resolved IP address.
// Resolving the name again could yield a different, untrusted address.
func (r serverOptions) resolveTrusted(ctx context.Context, s target.Step, a target.Address) (target.Address, error) {
	// Check the allowlist first, so that a team cannot use the errors below to query the leader's DNS.
	if err := outbound.AllowlistOf(ctx).Check(ctx, a.String()); err != nil {
		return a, s.NetworkError(ctx, a, &net.OpError{Op: "dial", Net: "tcp", Err: err})
	}
	ips, err := outbound.Lookup(ctx, a.Host)
	if err != nil {
		return a, s.Transient(ctx.Err(), "the name of %s has no IP address", a)
	}
	for _, named := range slices.Concat(r.named, r.sentinels) {
		// Ignore lookup errors. A configured name that does not resolve simply matches nothing.
		known, _ := outbound.Lookup(ctx, named.Host)
		for _, ip := range ips {
			same := slices.ContainsFunc(known, func(k netip.Addr) bool { return k.Unmap() == ip.Unmap() })
			if same && (r.networks == nil || named.Port == a.Port) {
				named.Host, named.Port = ip.Unmap().String(), a.Port
				return named, nil
			}
		}
	}
	for _, ip := range ips {
		if slices.ContainsFunc(r.networks, func(p netip.Prefix) bool { return p.Contains(ip.Unmap()) }) {
			a.Host = ip.Unmap().String()
			return a, nil
		}
	}
	// Trust the address if TLS proves the server's identity, through a configured CA or the
	// "server_name" option. A certificate from a public CA alone is not enough, because an attacker
	// can get one for a host name that they own.
	if r.networks == nil && a.TLS != nil && !a.TLS.InsecureSkipVerify && (a.TLS.RootCAs != nil || a.ServerName != "") {
		return a, nil
	}
	return a, s.Permanent("the server %s was found, but gets no password until option host or option networks names it",
		a)
}

// visit logs in to a server, and asks whether it is a primary and which other servers it knows. If
// the login succeeds but a query fails, it returns both the server and the error.
func (r serverOptions) visit(
	ctx context.Context, s target.Step, a target.Address, found bool, admin target.Login,
) (_ *node, err error) {
	if found {
		if a, err = r.resolveTrusted(ctx, s, a); err != nil {
			return nil, err
		}
	}
	session, err := dialAndLogin(ctx, s, a, admin)
	if err != nil {
		return nil, err
	}
	server := &node{connection: session}
	response, err := server.do(ctx, "the connection", "HELLO", 2) // HELLO needs no ACL permission
	hello := replyFields(response)
	server.primary = hello["role"] == "master"
	switch {
	case hello["mode"] == "sentinel":
		session.close()
		return nil, s.Permanent("%s is a sentinel: name it in option sentinels, and set option master", a)
	case err != nil || !r.find:
		return server, err
	}
	if response, err = server.do(ctx, "the accounts", "ACL", "GETUSER", r.listUser); err != nil {
		return server, err
	}
	stored := strings.ReplaceAll(replyFields(response)["keys"], "~", "")
	if len(stored) > 256*maxServers {
		return server, s.Permanent("%s stores too long a list of servers", a)
	}
	server.stored = strings.Fields(stored)
	if hello["mode"] == "cluster" {
		return server, server.findNodes(ctx)
	}
	return server, server.findReplicas(ctx)
}

// findNodes adds the other nodes of a Redis Cluster to s.neighbors. Each line of CLUSTER NODES has
// the form: ID IP:PORT@BUS[,HOSTNAME] FLAGS …
func (s *node) findNodes(ctx context.Context) error {
	text, err := redis.String(s.do(ctx, "the list of nodes", "CLUSTER", "NODES"))
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 3 || strings.Contains(f[2], "myself") || strings.Contains(f[2], "handshake") ||
			strings.Contains(f[2], "noaddr") {
			continue
		}
		where, rest, _ := strings.Cut(f[1], "@")
		if colon := strings.LastIndexByte(where, ':'); colon >= 0 {
			hostname := strings.Split(rest+",", ",")[1]
			s.neighbors = append(s.neighbors, net.JoinHostPort(cmp.Or(hostname, where[:colon]), where[colon+1:]))
		}
	}
	return err
}

// replicationLink matches the host and port of the primary and of each replica in the output of
// INFO. It skips entries with port 0, which are clients that only fetch a backup.
var replicationLink = regexp.MustCompile(
	`(?m)^(?:master_host:|slave\d+:ip=)([^,\r]*)(?:\r\nmaster_port:|,port=)([1-9]\d*)`)

// findReplicas adds the server's primary and replicas to s.neighbors. It uses the INFO command,
// because ROLE omits replicas that are still syncing. On a primary without replicas it skips INFO,
// so a standalone server does not have to allow that command.
func (s *node) findReplicas(ctx context.Context) error {
	if s.primary {
		if list, err := redis.String(s.do(ctx, "connections", "CLIENT", "LIST", "TYPE", "replica")); list == "" {
			return err
		}
	}
	text, err := redis.String(s.do(ctx, "the list of replicas", "INFO", "replication"))
	for _, link := range replicationLink.FindAllStringSubmatch(text, -1) {
		s.neighbors = append(s.neighbors, net.JoinHostPort(link[1], link[2]))
	}
	return err
}

// askSentinels returns HOST:PORT of all servers that any sentinel knows. At least one sentinel must
// be reachable.
func (r serverOptions) askSentinels(ctx context.Context, s target.Step, l target.Login) ([]string, error) {
	discovered := make([][]string, len(r.sentinels))
	ask := func(ctx context.Context, i int, enough func()) error {
		session, err := dial(ctx, s, r.sentinels[i])
		if err != nil {
			return err
		}
		defer session.close()
		if l.Password.Len() > 0 {
			if err := session.auth(ctx, target.Login{
				Username: cmp.Or(l.Username, "default"), Password: l.Password,
			}); err != nil {
				return err
			}
		}
		primary, err := session.do(ctx, r.master, "SENTINEL", "MASTER", r.master)
		if err != nil {
			return err
		}
		replicas, err := redis.Values(session.do(ctx, r.master, "SENTINEL", "REPLICAS", r.master))
		for _, server := range append(replicas, primary) {
			f := replyFields(server)
			discovered[i] = append(discovered[i], net.JoinHostPort(f["ip"], f["port"]))
		}
		if err == nil {
			enough()
		}
		return err
	}
	errs := s.VisitAll(ctx, r.sentinels, len(r.sentinels), target.Patience, ask)
	if slices.Contains(errs, nil) {
		return slices.Concat(discovered...), nil
	}
	err := cmp.Or(errs...)
	if errors.Is(err, target.ErrRejected) {
		err = target.Annotate(err, nil,
			": the login for sentinels is in the fields sentinel_username and sentinel_password of the administrator's secret")
	}
	return nil, err
}

// storeAddresses writes the discovered addresses to each server whose stored list differs.
func (r serverOptions) storeAddresses(ctx context.Context, g *group) error {
	slices.Sort(g.found)
	rules := []any{"SETUSER", r.listUser, "reset"}
	for _, a := range g.found {
		rules = append(rules, "~"+a)
	}
	return g.each(func(s *node) error {
		if slices.Equal(s.stored, g.found) {
			return nil
		}
		if _, err := s.do(ctx, "the accounts", "ACL", rules...); err != nil {
			return err
		}
		return s.save(ctx, r.save)
	})
}
