// Package apitest starts an in-process cluster for API, client and fault injection tests. The
// cluster has three nodes, which serve gRPC over TLS on loopback, and one user with the
// SecurityEngineer role.
//
//	c := apitest.Start(t, apitest.Options{})
//	alice := c.Engineer                       // SecurityEngineer, Operator and Auditor
//	alice.Vaults().CreateVault(ctx, …)
//	bob := c.User("bob")                      // a user without roles, logged in
//	train := c.Workload("ml/train", `permit(…)`) // a workload with a policy, logged in
package apitest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net"
	"path"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport"
	"github.com/hizo/hizo/transport/limit"
)

// FastPasswords are cheap argon2id parameters for tests.
var FastPasswords = auth.Params{Memory: 64, Time: 1, Threads: 1}

// Password is the password of every user in a test cluster.
const Password = "correct horse battery"

// Options configures a test cluster.
type Options struct {
	clustertest.Options
	Limits    api.Limits  // defaults to high limits, because all test clients share one address
	Passwords auth.Params // defaults to FastPasswords

	// StableLeader calls StabilizeLeader once the cluster is ready. Set it if the test assumes that
	// the leader changes only when the test changes it.
	StableLeader bool
	// Splice makes followers proxy client connections to the leader, like hizod's clients.splice
	// setting.
	Splice bool
	// Wrap, if set, wraps the node that each API server uses, so that a test can inject faults.
	Wrap func(id string, node api.Node) api.Node

	// Leases creates the lease engine of a node. It is called once per node. If nil, leases are
	// disabled.
	Leases func(id string) *lease.Engine
	// Configure, if set, can modify the configuration of each API server before it starts.
	Configure func(*api.Config)
}

// Cluster is a running cluster with its API.
type Cluster struct {
	*clustertest.Cluster
	Engineer *Session // user with the roles SecurityEngineer, Operator and Auditor

	opts    Options
	addrs   map[string]string
	engines map[string]*lease.Engine
	mu      sync.Mutex
	servers map[string]*Server
}

// Server is the API of one node.
type Server struct {
	*api.Server
	Addr    string
	Metrics *prometheus.Registry // metrics of the API server only
	done    chan struct{}
}

// Session is a client with a token.
type Session struct {
	*client.Client
	Token     string
	Principal string
}

// Start starts a cluster, waits until it is ready, and logs in a user with the SecurityEngineer
// role.
func Start(t testing.TB, opts Options) *Cluster {
	t.Helper()
	if opts.Passwords == (auth.Params{}) {
		opts.Passwords = FastPasswords
	}
	if opts.Limits.Rates.Anonymous.Address == (limit.Rate{}) {
		wide := limit.Rate{Every: 1, Burst: 1 << 20}
		opts.Limits.Rates.Anonymous = limit.LimiterConfig{Address: wide, Pair: wide, Account: wide, Total: wide}
	}
	if opts.Limits.Rates.Self == (limit.Rate{}) {
		opts.Limits.Rates.Self = limit.Rate{Every: 1, Burst: 1 << 20}
	}
	c := &Cluster{
		opts: opts, addrs: make(map[string]string), servers: make(map[string]*Server),
		engines: make(map[string]*lease.Engine),
	}
	if opts.Leases != nil {
		tasks := opts.LeaderTasks
		c.opts.LeaderTasks = func(id string) (list []cluster.LeaderTask) {
			if tasks != nil {
				list = tasks(id)
			}
			return append(list, c.engine(id).RunLeaderTask)
		}
	}
	if c.opts.Loopback == "" {
		c.opts.Loopback = clustertest.Loopback()
	}
	if c.opts.Network == nil {
		c.opts.Network = transport.TCP{}
	}
	listeners := make(map[string]net.Listener)
	c.opts.ClientAddr = func(id string) string {
		if addr, ok := c.addrs[id]; ok {
			return addr
		}
		l, err := c.opts.Network.Listen(c.opts.Loopback + ":0")
		if err != nil {
			t.Fatal(err)
		}
		listeners[id], c.addrs[id] = l, l.Addr().String()
		return c.addrs[id]
	}
	code := auth.NewToken(auth.EnrollmentCode)
	hash := code.Hash()
	c.opts.Enrollment = hash[:]
	c.opts.EnrollmentRoles = []string{"SecurityEngineer"}
	c.Cluster = clustertest.Start(t, c.opts.Options)
	t.Cleanup(c.shutdown) // stop the API servers before the nodes
	for _, n := range c.Nodes {
		c.serve(n, listeners[n.ID])
	}
	c.Await("certificates for clients", func() bool {
		for _, n := range c.Nodes {
			for _, other := range c.Nodes {
				if m, ok := n.Store().Member(other.ID); !ok || len(m.ClientCert) == 0 {
					return false
				}
			}
		}
		return true
	})
	if opts.StableLeader && len(c.Nodes) > 1 {
		c.StabilizeLeader()
	}
	c.Engineer = c.enroll("alice", code.Reveal())
	for _, role := range []string{"Operator", "Auditor"} {
		c.must(c.Engineer.Identities().GrantRole(t.Context(), &hizov1.RoleRequest{Role: role, Name: "alice"}))
	}
	return c
}

// StartAny is like Start, for tests that work with any number of nodes. It defaults to one node, or
// to three nodes in integration test runs.
func StartAny(t testing.TB, opts Options) *Cluster {
	t.Helper()
	opts.Nodes = cmp.Or(opts.Nodes, testenv.Size(1, 3))
	return Start(t, opts)
}

func (c *Cluster) must(_ any, err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// engine returns the lease engine of a node. The engine survives restarts of the node.
func (c *Cluster) engine(id string) *lease.Engine {
	if c.opts.Leases == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.engines[id] == nil {
		c.engines[id] = c.opts.Leases(id)
	}
	return c.engines[id]
}

func (c *Cluster) serve(n *clustertest.Node, l net.Listener) {
	c.T.Helper()
	if l == nil {
		var err error
		if l, err = c.opts.Network.Listen(c.addrs[n.ID]); err != nil {
			c.T.Fatalf("listen for the clients of %s: %v", n.ID, err)
		}
	}
	var node api.Node = n.Node
	if c.opts.Wrap != nil {
		node = c.opts.Wrap(n.ID, node)
	}
	clock := c.opts.Clocks[n.ID]
	if clock == nil {
		clock = c.opts.Clock
	}
	if clock == nil {
		clock = &clustertest.Clock{}
	}
	metrics := prometheus.NewRegistry()
	conf := api.Config{
		Node: node, Limits: c.opts.Limits, Passwords: c.opts.Passwords, Clock: clock.Now, Logger: c.opts.Logger,
		Version: "test",
		Leases:  c.engine(n.ID), Metrics: metrics,
	}
	if c.opts.Configure != nil {
		c.opts.Configure(&conf)
	}
	s, err := api.New(conf)
	if err != nil {
		c.T.Fatal(err)
	}
	if c.opts.Splice {
		l = transport.NewSplicer(l, transport.SpliceConfig{
			Mux: n.Mux, Leader: n.ProxyTarget, Changed: n.LeaderChanged, Logger: c.opts.Logger,
		})
	}
	server := &Server{Server: s, Addr: c.addrs[n.ID], Metrics: metrics, done: make(chan struct{})}
	go func() {
		defer close(server.done)
		var both sync.WaitGroup
		both.Go(func() { _ = s.Serve(n.Mux.Clients()) })
		_ = s.Serve(l)
		both.Wait()
	}()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.servers[n.ID] = server
}

// Server returns the API server of a node.
func (c *Cluster) Server(id string) *Server {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.servers[id]
}

func (c *Cluster) stopServer(id string) {
	c.mu.Lock()
	s := c.servers[id]
	delete(c.servers, id)
	c.mu.Unlock()
	if s == nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // abort running calls immediately
	_ = s.Shutdown(ctx)
	<-s.done
}

func (c *Cluster) shutdown() {
	for _, n := range c.Nodes {
		c.stopServer(n.ID)
	}
}

// Kill stops a node and its API as a crash would.
func (c *Cluster) Kill(n *clustertest.Node) {
	c.T.Helper()
	c.stopServer(n.ID)
	c.Cluster.Kill(n)
}

// Restart starts a stopped or killed node again, together with its API server.
func (c *Cluster) Restart(n *clustertest.Node) {
	c.T.Helper()
	c.stopServer(n.ID)
	c.Cluster.Restart(n)
	c.serve(n, nil)
}

// Addrs returns the client API addresses of all nodes.
func (c *Cluster) Addrs() []string {
	var list []string
	for _, n := range c.Nodes {
		list = append(list, c.addrs[n.ID])
	}
	return list
}

// Addr returns the client API address of a node.
func (c *Cluster) Addr(id string) string { return c.addrs[id] }

// Lead makes a node the leader, through the API. It retries, because a leadership transfer can time
// out on a busy machine.
func (c *Cluster) Lead(id string) {
	c.T.Helper()
	c.Await(id+" as the leader", func() bool {
		_, err := c.Engineer.Cluster().TransferLeader(c.T.Context(), &hizov1.TransferLeaderRequest{Node: id})
		if err != nil {
			c.T.Logf("transfer leadership to %s: %v", id, err)
		}
		return err == nil && c.Leader().ID == id
	})
}

// Client returns an unauthenticated client that knows all nodes.
func (c *Cluster) Client() *client.Client { return c.connect(client.Config{Addrs: c.Addrs()}) }

func (c *Cluster) connect(cfg client.Config) *client.Client {
	c.T.Helper()
	cfg.CA = c.CA
	if _, tcp := c.opts.Network.(transport.TCP); !tcp {
		cfg.Dial = c.opts.Network.Dial
	}
	cl, err := client.New(cfg)
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { _ = cl.Close() })
	return cl
}

// As returns a session that uses the token from a login response.
func (c *Cluster) As(login *hizov1.LoginResponse) *Session {
	c.T.Helper()
	return &Session{
		Client: c.connect(client.Config{Addrs: c.Addrs(), Token: client.Token(login.GetToken())}),
		Token:  login.GetToken(), Principal: login.GetPrincipal(),
	}
}

// ClientKey returns a random value for the client_key field of a login request.
func ClientKey() []byte {
	b := make([]byte, 32)
	rand.Read(b)
	return b
}

func (c *Cluster) enroll(user, code string) *Session {
	c.T.Helper()
	out, err := c.Client().Auth().Enroll(c.T.Context(), &hizov1.EnrollRequest{
		Code: code, User: user, Password: []byte(Password), ClientKey: ClientKey(),
	})
	if err != nil {
		c.T.Fatalf("enroll %s: %v", user, err)
	}
	return c.As(out)
}

// Login logs a user in with the test password.
func (c *Cluster) Login(user string) *Session {
	c.T.Helper()
	out, err := c.Client().Auth().Login(c.T.Context(), &hizov1.LoginRequest{User: user, Password: []byte(Password)})
	if err != nil {
		c.T.Fatalf("login of %s: %v", user, err)
	}
	return c.As(out)
}

// User creates a user with the given roles, and logs in as that user.
func (c *Cluster) User(user string, roles ...string) *Session {
	c.T.Helper()
	ctx := c.T.Context()
	c.must(c.Engineer.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: user, Password: []byte(Password)}))
	for _, role := range roles {
		c.must(c.Engineer.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: role, Name: user}))
	}
	return c.Login(user)
}

// Workload creates the workload VAULT/NAME, and its vault if necessary. It logs in as that workload
// with a single-use secret ID. If the policy argument is not empty, it is stored as a policy.
func (c *Cluster) Workload(name, policy string) *Session {
	c.T.Helper()
	ctx := c.T.Context()
	c.Vault(path.Dir(name))
	c.must(c.Engineer.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: name}))
	if policy != "" {
		c.must(c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{Name: "workload-" + path.Base(name), Text: policy}))
	}
	id, err := c.Engineer.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: name})
	if err != nil {
		c.T.Fatal(err)
	}
	out, err := c.Client().Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: name, SecretId: id.GetSecretId(), ClientKey: ClientKey(),
	})
	if err != nil {
		c.T.Fatalf("login of workload %s: %v", name, err)
	}
	return c.As(out)
}

// Vault creates a vault, unless it exists.
func (c *Cluster) Vault(name string) {
	c.T.Helper()
	_, err := c.Engineer.Vaults().CreateVault(c.T.Context(), &hizov1.CreateVaultRequest{Name: name})
	if Reason(err) != hizov1.ReasonExists {
		c.must(nil, err)
	}
}

// Team creates a vault and delegates its administration, with allow as the delegation's allowlist.
// It then creates the user named lead, who has the SecurityEngineer role only in that vault, and
// returns that user's session.
func (c *Cluster) Team(vault, lead string, allow ...string) *Session {
	c.T.Helper()
	c.Vault(vault)
	c.must(c.Engineer.Vaults().Delegate(c.T.Context(), &hizov1.DelegateRequest{Name: vault, Allow: allow}))
	s := c.User(lead)
	c.Grant("SecurityEngineer", lead, vault)
	return s
}

// Grant grants a role in a vault.
func (c *Cluster) Grant(role, principal, vault string) {
	c.T.Helper()
	c.must(c.Engineer.Identities().GrantRole(c.T.Context(), &hizov1.RoleRequest{Role: role, Name: principal, Vault: vault}))
}

// Share shares a resource, such as hizo://ml/db, with a vault.
func (c *Cluster) Share(resource, with string) {
	c.T.Helper()
	c.must(c.Engineer.Vaults().AddShare(c.T.Context(), &hizov1.ShareRequest{Resource: resource, With: with}))
}

// Put stores a secret with a single field, and returns the new version number.
func (c *Cluster) Put(vault, path, field, value string) uint32 {
	c.T.Helper()
	out, err := c.Engineer.Secrets().Put(c.T.Context(), &hizov1.PutRequest{
		Vault: vault, Path: path, Fields: map[string][]byte{field: []byte(value)},
	})
	if err != nil {
		c.T.Fatalf("put %s/%s: %v", vault, path, err)
	}
	return out.GetVersion()
}

// Reason returns the reason of an error, and "" if it has none.
func Reason(err error) string {
	if err == nil {
		return ""
	}
	if e, ok := errors.AsType[*client.Error](err); ok {
		return e.Reason
	}
	if s, ok := status.FromError(err); ok && s.Code() != codes.Unknown {
		return s.Code().String()
	}
	return err.Error()
}
