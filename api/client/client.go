package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/overload"
	"github.com/hizo/hizo/transport/outbound"
)

// Defaults for the Config fields of the same names.
const (
	DefaultTimeout        = 30 * time.Second
	DefaultConnectTimeout = 5 * time.Second
	DefaultSuspectAfter   = time.Second
	DefaultPatience       = 10 * time.Second
	DefaultBackoffBase    = 25 * time.Millisecond
	DefaultBackoffMax     = time.Second
	DefaultReturnEvery    = 10 * time.Second
)

// defaultWorkTimeout is enough to transfer the largest message at 256 kbit/s, or to hash a password
// with 1% of a CPU.
const defaultWorkTimeout = 2 * time.Minute

// Config configures a Client. Addrs is required, and so is either CA or PinnedKey. A duration of
// zero or less selects its default.
type Config struct {
	// Addrs are the API addresses (HOST:PORT) of one or more nodes. A DNS name may resolve to
	// several nodes, so one name for the whole cluster is enough.
	Addrs []string
	// CA holds the cluster's CA certificates in PEM (RFC 7468).
	CA []byte
	// PinnedKey is the SHA-256 of the server's DER SubjectPublicKeyInfo (RFC 5280,
	// section 4.1.2.7). It is for initializing a cluster that has no CA yet, and overrides CA.
	PinnedKey *[32]byte
	// Clock returns the current time, for verifying the nodes' certificates. Default: time.Now.
	Clock func() time.Time
	// Token is called before each request, including retries, to get the bearer token. It may be
	// nil if no call needs a token.
	Token TokenSource
	// DiscardToken, if set, is called after the cluster rejects a token (see Client.DiscardToken).
	// It should make the Token function obtain a new one.
	DiscardToken func()
	// Pipeline names the job definition (VAULT/NAME) that the caller runs. Users, unlike workloads,
	// must set it to receive a job's secrets, obtain leases, or register as a consumer of a secret.
	Pipeline string
	// Certificate returns the client certificate for LoginCertificate and LoginSPIFFE.
	Certificate Certificate
	// Timeout bounds a call whose context has no deadline. If it is not set, a call gets 30 seconds
	// to find a node that can serve it, and up to two minutes while that node is working on it.
	Timeout time.Duration
	// ConnectTimeout is how long the client waits for a connection to one node. It does not apply
	// once the request is sent, because aborting and retrying would discard the work that a slow
	// node has done.
	ConnectTimeout time.Duration
	// SuspectAfter is how long the client waits for a node's response before it suspects a leader
	// change, and asks the other nodes whether one of them is the leader.
	SuspectAfter time.Duration
	// Patience is how long a call keeps retrying while no node is reachable, or while a restarted
	// cluster is still sealed.
	Patience time.Duration
	// BackoffBase and BackoffMax bound the pause that a call takes each time it has tried all
	// addresses without success.
	BackoffBase, BackoffMax time.Duration
	// QueueTimeout is extra time, in addition to Timeout, that a call may spend waiting for a busy
	// node or for the login rate limit. It does not extend a context's deadline. Set it only in
	// clients that start jobs, because thousands of jobs may start at once.
	QueueTimeout time.Duration
	// FailOnRateLimit makes a call return a RATE_LIMITED error instead of retrying, as a gateway must.
	FailOnRateLimit bool
	// Notice is called with any message for the user. The cluster repeats it with every response.
	Notice func(text string)
	// Sending is called with the full method name just before a request is sent, except for streams.
	Sending func(method string)
	// Logger gets one line for each attempt that is retried. Default: nothing is logged.
	Logger *slog.Logger
	// UserAgent is the program name that the client reports to the server.
	UserAgent string
	// Dial replaces the default dialer, which obeys HTTPS_PROXY and NO_PROXY. It receives unresolved
	// DNS names, unless Resolve is also set.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Resolve replaces the system's resolver. It returns IP addresses.
	Resolve func(ctx context.Context, host string) ([]string, error)
	// ReturnEvery is how often a watch checks whether it can move back to its preferred node after
	// a failover.
	ReturnEvery time.Duration
}

// Client is a connection to a cluster that finds the leader and retries failed calls. It is safe
// for concurrent use. The methods of its service stubs return the errors of Invoke and NewStream.
type Client struct {
	pinned bool // true if the client talks to one fixed node and does not look for the leader
	cfg    Config
	// workTimeout bounds a call without a deadline while a node is working on it.
	workTimeout time.Duration
	window      *overload.Window
	tls         *tls.Config

	mu       sync.Mutex
	names    []*name       // configured addresses, followed by addresses learned from responses
	lookedUp chan struct{} // closed and replaced whenever a DNS lookup finishes
	// connections by address; additional connections to an address have the key ADDRESS#NUMBER
	conns          map[string]*conn
	dropped        map[*conn]struct{}       // connections that were removed from conns but are still in use
	health         map[string]*health       // backoff state of addresses that failed recently
	leader         string                   // address at which the last call succeeded
	leaderSearches map[string]*leaderSearch // running leader searches, by the address of the slow node
	sparesOpened   time.Time                // when spare connections to followers were last opened
	closed         bool
}

// New returns a client, which connects on its first call. The caller closes it.
//
// It fails if cfg has no address, an address that is not HOST:PORT, or neither a PinnedKey nor a
// valid PEM certificate in CA.
func New(cfg Config) (*Client, error) {
	if len(cfg.Addrs) == 0 {
		return nil, errors.New("no address of a node is known: give at least one as HOST:PORT")
	}
	for _, a := range cfg.Addrs {
		if parseName(a) == nil {
			return nil, fmt.Errorf("address %q is not of the form HOST:PORT", a)
		}
	}
	conf, err := tlsConfig(cfg)
	if err != nil {
		return nil, err
	}
	if cfg.QueueTimeout > 0 {
		conf.NextProtos = []string{hizov1.JobProtocol}
	}
	workTimeout := orDefault(cfg.Timeout, defaultWorkTimeout)
	cfg.Timeout = orDefault(cfg.Timeout, DefaultTimeout)
	cfg.ConnectTimeout = orDefault(cfg.ConnectTimeout, DefaultConnectTimeout)
	cfg.SuspectAfter = orDefault(cfg.SuspectAfter, DefaultSuspectAfter)
	cfg.Patience = orDefault(cfg.Patience, DefaultPatience)
	cfg.ReturnEvery = orDefault(cfg.ReturnEvery, DefaultReturnEvery)
	cfg.BackoffBase = orDefault(cfg.BackoffBase, DefaultBackoffBase)
	cfg.BackoffMax = max(orDefault(cfg.BackoffMax, DefaultBackoffMax), cfg.BackoffBase)
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Resolve == nil && cfg.Dial == nil {
		cfg.Resolve = outbound.LookupHost
	}
	c := &Client{
		cfg: cfg, tls: conf, lookedUp: make(chan struct{}), conns: map[string]*conn{}, dropped: map[*conn]struct{}{},
		health: map[string]*health{}, leaderSearches: map[string]*leaderSearch{}, workTimeout: workTimeout,
		window: overload.NewWindow(),
	}
	for _, a := range cfg.Addrs {
		if c.findName(a) == nil {
			c.names = append(c.names, c.newName(a))
		}
	}
	return c, nil
}

func orDefault(d, otherwise time.Duration) time.Duration {
	if d <= 0 {
		return otherwise
	}
	return d
}

// sleep waits for d, and reports false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Close closes all connections, so that running and later calls fail. It returns the joined errors
// from closing the connections. Calling Close again returns nil.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var errs []error
	for _, n := range c.conns {
		errs = append(errs, n.grpc.Close())
	}
	clear(c.conns)
	for n := range c.dropped {
		errs = append(errs, n.grpc.Close())
	}
	clear(c.dropped)
	return errors.Join(errs...)
}

// Addrs returns a copy of Config.Addrs.
func (c *Client) Addrs() []string { return slices.Clone(c.cfg.Addrs) }

// Node returns a client with the same configuration that uses only addr (HOST:PORT) and does not
// look for the leader. It is for calls about one node, such as Unseal and Status. The caller closes
// it. It fails if addr is malformed.
func (c *Client) Node(addr string) (*Client, error) {
	cfg := c.cfg
	cfg.Addrs = []string{addr}
	n, err := New(cfg)
	if err != nil {
		return nil, err
	}
	n.pinned, n.workTimeout = true, c.workTimeout
	return n, nil
}

// Auth returns the stub of the service for logins.
func (c *Client) Auth() hizov1.AuthServiceClient { return hizov1.NewAuthServiceClient(c) }

// Overview returns the stub of the service that lists what needs attention, and searches for names.
func (c *Client) Overview() hizov1.OverviewServiceClient { return hizov1.NewOverviewServiceClient(c) }

// Vaults returns the stub of the service for vaults.
func (c *Client) Vaults() hizov1.VaultServiceClient { return hizov1.NewVaultServiceClient(c) }

// Secrets returns the stub of the service for secrets.
func (c *Client) Secrets() hizov1.SecretServiceClient { return hizov1.NewSecretServiceClient(c) }

// Rotations returns the stub of the service for rotations.
func (c *Client) Rotations() hizov1.RotationServiceClient { return hizov1.NewRotationServiceClient(c) }

// Identities returns the stub of the service for users, workloads and roles.
func (c *Client) Identities() hizov1.IdentityServiceClient { return hizov1.NewIdentityServiceClient(c) }

// Policies returns the stub of the service for policies.
func (c *Client) Policies() hizov1.PolicyServiceClient { return hizov1.NewPolicyServiceClient(c) }

// Passkeys returns the stub of the service for one-time links and passkeys.
func (c *Client) Passkeys() hizov1.PasskeyServiceClient { return hizov1.NewPasskeyServiceClient(c) }

// IDTokens returns the stub of the service that issues OpenID Connect ID tokens to jobs.
func (c *Client) IDTokens() hizov1.IDTokenServiceClient { return hizov1.NewIDTokenServiceClient(c) }

// SSO returns the stub of the service for single sign-on.
func (c *Client) SSO() hizov1.SSOServiceClient { return hizov1.NewSSOServiceClient(c) }

// Sinks returns the stub of the service for audit sinks and audit retention.
func (c *Client) Sinks() hizov1.SinkServiceClient { return hizov1.NewSinkServiceClient(c) }

// Backups returns the stub of the service for backups.
func (c *Client) Backups() hizov1.BackupServiceClient { return hizov1.NewBackupServiceClient(c) }

// Keys returns the stub of the service for the cluster's own keys.
func (c *Client) Keys() hizov1.KeyServiceClient { return hizov1.NewKeyServiceClient(c) }

// Pipelines returns the stub of the service for pipelines.
func (c *Client) Pipelines() hizov1.PipelineServiceClient { return hizov1.NewPipelineServiceClient(c) }

// Issuers returns the stub of the service for identity providers and bindings.
func (c *Client) Issuers() hizov1.IssuerServiceClient { return hizov1.NewIssuerServiceClient(c) }

// Audit returns the stub of the audit service.
func (c *Client) Audit() hizov1.AuditServiceClient { return hizov1.NewAuditServiceClient(c) }

// Leases returns the stub of the service for leases.
func (c *Client) Leases() hizov1.LeaseServiceClient { return hizov1.NewLeaseServiceClient(c) }

// Upstreams returns the stub of the service that manages upstreams, which are servers that jobs
// reach through a credential proxy.
func (c *Client) Upstreams() hizov1.UpstreamServiceClient { return hizov1.NewUpstreamServiceClient(c) }

// Cluster returns the stub of the service that manages the cluster and its nodes.
func (c *Client) Cluster() hizov1.ClusterServiceClient { return hizov1.NewClusterServiceClient(c) }
