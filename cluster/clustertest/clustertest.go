// Package clustertest starts whole clusters inside the test process. The nodes use real
// connections, real Raft, and files below t.TempDir. They use software seals instead of HSMs,
// unless the test provides other seals.
//
//	c := clustertest.Start(t, clustertest.Options{})    // three voters, unsealed, shares dealt
//	leader := c.Leader()
//	leader.Propose(ctx, …)
//	c.Kill(leader)                                      // like SIGKILL: no leadership transfer
//	c.Leader()                                          // a new leader
//	c.Restart(leader)
package clustertest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport"
)

// Patience is the timeout of every wait in this package. It is long because machines that run many
// tests at once are slow.
const Patience = 60 * time.Second

// Options configures a test cluster. The zero value gives three nodes with software seals, and
// three key holders, any two of whom can unseal the cluster.
type Options struct {
	Nodes      int
	KeyHolders int // number of key holder shares; default 3
	Threshold  int // key holder shares needed to unseal; default 2

	// OpenSeal opens a node's seal device each time the node starts. The dir argument is the node's
	// directory.
	OpenSeal func(t testing.TB, dir, id string) seal.Seal

	Clock  *Clock            // clock shared by all nodes; default: a new Clock
	Clocks map[string]*Clock // per-node clocks that override Clock, by node ID
	// Seeds configures each node with the current addresses of the other nodes as its seed
	// addresses.
	Seeds           bool
	Profile         cluster.Profile
	CheckpointEvery time.Duration
	SnapshotBytes   int64           // 0 selects the production default
	CatchUpBytes    int64           // 0 selects the production default
	Stabilize       time.Duration   // how long a node must be healthy before it becomes a voter; default 1 ms
	Preferred       map[string]bool // IDs of the preferred leaders; read whenever a node starts
	ReturnAfter     time.Duration   // 0 selects the production default
	DiskReserve     uint64          // reserved disk space in bytes; default 0
	Development     bool
	Logger          *slog.Logger // default: no logging, or standard error if HIZO_TEST_LOG=1
	Gossip          cluster.StartGossip
	Enrollment      []byte // hash of the one-time code with which the first users enroll
	EnrollmentRoles []string
	ClientAddr      func(id string) string // returns a node's client address; default: an unresolvable host name
	ClientNames     []string               // extra names for the client-facing certificates; read whenever a node starts
	Loopback        string                 // IP address on which the nodes listen; default: the result of Loopback
	Network         transport.Network      // network of the nodes and their clients; default TCP
	// Levels maps node IDs to the highest feature level that the node supports. It is read whenever
	// a node starts.
	Levels map[string]uint32
	// LeaderTasks returns additional leader tasks for a node. It is called each time the node
	// starts.
	LeaderTasks func(id string) []cluster.LeaderTask
}

// Clock is a clock that tests can set.
type Clock struct{ ahead atomic.Int64 }

// Now returns the time that the nodes see.
func (c *Clock) Now() time.Time { return time.Now().Add(time.Duration(c.ahead.Load())) }

// Advance sets the clock forward, or back if d is negative.
func (c *Clock) Advance(d time.Duration) { c.ahead.Add(int64(d)) }

// Loopback returns a random loopback IP address for one test cluster. With its own address, a
// stopped node cannot lose its port to another process. Loopback falls back to 127.0.0.1 if the
// system has no other loopback address.
func Loopback() string {
	own := fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(254), rand.IntN(256), 1+rand.IntN(254))
	l, err := net.Listen("tcp", own+":0")
	if err != nil {
		return "127.0.0.1"
	}
	_ = l.Close()
	return own
}

// Cluster is a running cluster.
type Cluster struct {
	T      testing.TB
	Nodes  []*Node
	ID     [16]byte
	CA     []byte // PEM-encoded CA certificate
	Shares []shares.Share
	opts   Options
	dir    string
	stable bool       // whether StabilizeLeader is in effect
	mu     sync.Mutex // guards Node.addr
}

// Node is a node of the cluster. Each restart replaces the embedded cluster.Node.
type Node struct {
	*cluster.Node
	ID   string
	Dir  string
	Seal seal.Seal
	Mux  *transport.Mux

	Metrics *prometheus.Registry // metrics registry, replaced whenever the node starts

	NonVoter  bool   // whether the node joins as a non-voter
	Advertise string // peer address to advertise after the next start; default: the listen address

	c       *Cluster
	addr    string
	running bool
}

// New starts the nodes without initializing a cluster.
func New(t testing.TB, opts Options) *Cluster {
	t.Helper()
	if opts.Nodes == 0 {
		opts.Nodes = 3
	}
	if opts.KeyHolders == 0 {
		opts.KeyHolders, opts.Threshold = 3, 2
	}
	if opts.Stabilize == 0 {
		opts.Stabilize = time.Millisecond
	}
	if opts.Loopback == "" {
		opts.Loopback = Loopback()
	}
	if opts.Clock == nil {
		opts.Clock = &Clock{}
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
		if os.Getenv("HIZO_TEST_LOG") != "" {
			opts.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
		}
	}
	if opts.OpenSeal == nil {
		opts.OpenSeal = func(t testing.TB, dir, _ string) seal.Seal {
			s, err := software.Open(filepath.Join(dir, "seal"))
			if err != nil {
				t.Fatalf("open the software seal: %v", err)
			}
			return s
		}
	}
	// Register Close after calling TempDir. Cleanups run in reverse order, so the nodes stop before
	// their directory is removed.
	c := &Cluster{T: t, opts: opts, dir: t.TempDir()}
	t.Cleanup(c.Close)
	for range opts.Nodes {
		c.Add()
	}
	return c
}

// Start starts a cluster, and waits until every node is a voter, is unsealed and holds a share of
// the root key.
func Start(t testing.TB, opts Options) *Cluster {
	t.Helper()
	c := New(t, opts)
	c.Init()
	for _, n := range c.Nodes[1:] {
		c.Join(n)
		c.Approve(n.ID)
	}
	c.AwaitReady()
	return c
}

// Add starts an additional node without joining it to the cluster.
func (c *Cluster) Add() *Node {
	c.T.Helper()
	id := fmt.Sprintf("n%d", len(c.Nodes)+1)
	n := &Node{ID: id, Dir: filepath.Join(c.dir, id), c: c}
	if err := os.MkdirAll(n.Dir, 0o700); err != nil {
		c.T.Fatal(err)
	}
	c.Nodes = append(c.Nodes, n)
	c.Restart(n)
	return n
}

// Init initializes the cluster on the first node.
func (c *Cluster) Init() {
	c.T.Helper()
	ctx, cancel := c.context()
	defer cancel()
	hash := c.opts.Enrollment
	if hash == nil {
		hash = bytes.Repeat([]byte{7}, 32)
	}
	result, err := c.Nodes[0].Init(ctx, cluster.InitRequest{
		Name: "test", KeyHolders: c.opts.KeyHolders, Threshold: c.opts.Threshold, Development: c.opts.Development,
		EnrollmentHash: hash, EnrollmentRoles: c.opts.EnrollmentRoles, EnrollmentTTL: time.Hour,
	})
	if err != nil {
		c.T.Fatalf("init: %v", err)
	}
	c.ID, c.CA, c.Shares = result.ClusterID, result.CA, result.Shares
}

// Token creates and commits a join token for a node.
func (c *Cluster) Token(n *Node, ttl time.Duration) string {
	c.T.Helper()
	text, body, err := c.Leader().Membership().NewJoinToken(n.ID, n.Key(), ttl, n.NonVoter)
	if err != nil {
		c.T.Fatalf("join token: %v", err)
	}
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "member.token", Resource: "node/" + n.ID, Decision: fsm.Allowed}},
	})
	return text
}

// Join joins n to the cluster with a new token.
func (c *Cluster) Join(n *Node) {
	c.T.Helper()
	ctx, cancel := c.context()
	defer cancel()
	if err := n.Membership().Join(ctx, c.Token(n, time.Hour)); err != nil {
		c.T.Fatalf("join %s: %v", n.ID, err)
	}
}

// Approve approves a member.
func (c *Cluster) Approve(id string) {
	c.T.Helper()
	leader := c.Leader()
	m, ok := leader.Store().Member(id)
	if !ok {
		c.T.Fatalf("approve: no member %s", id)
	}
	body, err := leader.Membership().ApproveBody(id, m.Key)
	for errors.Is(err, cluster.ErrSealed) { // a newly elected leader may still be sealed, so retry
		body, err = c.unsealedLeader().Membership().ApproveBody(id, m.Key)
	}
	if err != nil {
		c.T.Fatalf("approve %s: %v", id, err)
	}
	c.Must(fsm.Command{
		Principal: "user/test", Body: &body,
		Audits: []fsm.Audit{{Action: "approve", Resource: "node/" + id, Decision: fsm.Allowed}},
	})
}

// Must commits a command on the leader, and fails the test if the result is not CodeOK. It retries
// if the leader changes. If an earlier attempt may have been committed, Must also accepts
// CodeExists.
func (c *Cluster) Must(cmd fsm.Command) fsm.Result {
	c.T.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for again := false; ; {
		result, err := c.Leader().Propose(ctx, cmd)
		var notLeader *cluster.NotLeaderError
		var unknown *cluster.UnknownOutcomeError
		if again = again || errors.As(err, &unknown); err != nil {
			if (errors.As(err, &notLeader) || errors.As(err, &unknown)) && ctx.Err() == nil {
				continue
			}
			if errors.Is(err, cluster.ErrSealed) {
				c.unsealedLeader()
				continue
			}
			// If a test advances the clock while the leader is comparing its clock with its peers',
			// the clocks appear skewed until the next comparison. Retry in that case.
			if errors.Is(err, cluster.ErrClockSkew) && ctx.Err() == nil {
				<-time.After(10 * time.Millisecond)
				continue
			}
			c.T.Fatalf("propose %T: %v", cmd.Body, err)
		}
		if result.Code != fsm.CodeOK && !(again && result.Code == fsm.CodeExists) {
			c.T.Fatalf("propose %T: code %d %s", cmd.Body, result.Code, result.Changed)
		}
		return result
	}
}

// Leader waits for a leader that is ready to accept proposals, and returns it.
func (c *Cluster) Leader() *Node {
	c.T.Helper()
	var leader *Node
	c.Await("a leader", func() bool {
		for _, n := range c.Nodes {
			if n.running && n.Leading() {
				leader = n
				return true
			}
		}
		return false
	})
	return leader
}

func (c *Cluster) unsealedLeader() (leader *Node) {
	c.T.Helper()
	c.Await("an unsealed leader", func() bool {
		leader = c.Leader()
		return !leader.Status().Sealed
	})
	return leader
}

// Running returns the running nodes.
func (c *Cluster) Running() (list []*Node) {
	for _, n := range c.Nodes {
		if n.running {
			list = append(list, n)
		}
	}
	return list
}

// AwaitReady waits until all running nodes are voters, are unsealed, and have proven that they hold
// their shares of the root key.
func (c *Cluster) AwaitReady() {
	c.T.Helper()
	running := c.Running()
	c.Await("all nodes to be unsealed voters with shares", func() bool {
		for _, n := range running {
			s := n.Status()
			if s.Sealed || s.Deal == 0 && (len(running) >= 3 || c.opts.Development) {
				return false
			}
			for _, other := range running {
				if !ready(s, other.ID, s.Deal != 0) {
					return false
				}
			}
		}
		return c.Leader() != nil
	})
}

// stableTimeout is Raft's timeout after StabilizeLeader.
const stableTimeout = 10 * time.Second

// StabilizeLeader lengthens Raft's timeouts on all nodes, so that no election starts when a
// busy machine pauses the test process. Leadership transfers still work. The normal timeouts return
// when Stop or Kill leaves the cluster without a leader. Any other loss of the leader or of the
// quorum takes 10 to 20 s to be noticed.
func (c *Cluster) StabilizeLeader() {
	c.T.Helper()
	ctx, cancel := c.context()
	defer cancel()
	c.Await("a stable leader", func() bool {
		leader := c.Leader()
		c.setTimeouts(stableTimeout)
		if leader.VerifyLeader(ctx) != nil { // an election had already begun
			c.setTimeouts(0)
		}
		return c.stable
	})
}

func (c *Cluster) setTimeouts(d time.Duration) {
	c.stable = d != 0
	for _, n := range c.Running() {
		if err := n.OverrideTimeouts(d); err != nil {
			c.T.Errorf("set the timeouts of %s: %v", n.ID, err)
		}
	}
}

// allowElection ends StabilizeLeader if no running node leads.
func (c *Cluster) allowElection() {
	if c.stable && !slices.ContainsFunc(c.Running(), (*Node).IsLeader) {
		c.setTimeouts(0)
	}
}

func ready(s cluster.Status, id string, share bool) bool {
	for _, m := range s.Members {
		if m.ID == id {
			return m.Voter && (m.HasShare || !share)
		}
	}
	return false
}

// Await polls a condition every few milliseconds until it is true.
func (c *Cluster) Await(what string, holds func() bool) {
	c.T.Helper()
	deadline := time.NewTimer(Patience)
	defer deadline.Stop()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !holds() {
		select {
		case <-tick.C:
		case <-deadline.C:
			for _, n := range c.Running() {
				c.T.Logf("%s: %+v", n.ID, n.Status())
			}
			c.T.Fatalf("waited %v for %s", Patience, what)
		}
	}
}

// Stop shuts a node down gracefully. A leader transfers leadership first.
func (c *Cluster) Stop(n *Node) {
	c.T.Helper()
	ctx, cancel := c.context()
	defer cancel()
	n.stop(ctx)
	c.allowElection()
}

// Kill stops a node as SIGKILL would: without a leadership transfer, and without flushing its state
// to disk.
func (c *Cluster) Kill(n *Node) {
	c.T.Helper()
	if !n.running {
		return
	}
	_ = n.Mux.Close()
	state, aside := filepath.Join(n.Dir, "data", "state"), filepath.Join(n.Dir, "aside")
	// Copy the state directory. The Pebble database may replace files during the copy, so retry
	// until the file listing is unchanged.
	var err error
	for range 50 {
		before := listing(state)
		if err = errors.Join(os.RemoveAll(aside), os.CopyFS(aside, os.DirFS(state))); err == nil &&
			before == listing(state) {
			break
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	n.stop(ctx)
	c.allowElection()
	if err = errors.Join(err, os.RemoveAll(state), os.Rename(aside, state)); err != nil {
		c.T.Fatalf("kill %s: %v", n.ID, err)
	}
}

// listing returns the names and sizes of the files below a directory.
func listing(dir string) string {
	var names strings.Builder
	_ = fs.WalkDir(os.DirFS(dir), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			info, err := d.Info()
			if err == nil {
				fmt.Fprintln(&names, path, info.Size())
			}
		}
		return nil
	})
	return names.String()
}

// Cut disconnects a node from the network until it is restarted.
func (c *Cluster) Cut(n *Node) { _ = n.Mux.Close() }

func (n *Node) stop(ctx context.Context) {
	if !n.running {
		return
	}
	n.running = false
	if err := n.Node.Close(ctx); err != nil {
		n.c.T.Errorf("close %s: %v", n.ID, err)
	}
	_ = n.Mux.Close()
	if err := n.Seal.Close(); err != nil {
		n.c.T.Errorf("close the seal of %s: %v", n.ID, err)
	}
}

// Restart restarts a node at the same address. A running node is killed first.
func (c *Cluster) Restart(n *Node) {
	c.T.Helper()
	if err := c.TryRestart(n); err != nil {
		c.T.Fatalf("open %s: %v", n.ID, err)
	}
}

// TryRestart is like Restart, but returns the error if the node does not start.
func (c *Cluster) TryRestart(n *Node) error {
	c.T.Helper()
	if n.running {
		c.Kill(n)
	}
	n.Seal = c.opts.OpenSeal(c.T, n.Dir, n.ID)
	directory := cluster.NewDirectory()
	addr := cmp.Or(n.addr, c.opts.Loopback+":0")
	log := c.opts.Logger.With("node", n.ID)
	var err error
	n.Mux, err = transport.Listen(transport.Config{
		Addr: addr, ID: n.ID, Signer: n.Seal.Identity(), Directory: directory, Logger: log, Network: c.opts.Network,
	})
	if err != nil {
		c.T.Fatalf("listen %s: %v", n.ID, err)
	}
	c.mu.Lock()
	n.addr = n.Mux.Addr().String()
	c.mu.Unlock()
	clock := c.opts.Clock
	if own := c.opts.Clocks[n.ID]; own != nil {
		clock = own
	}
	client := net.JoinHostPort(n.ID+".test.invalid", "8443")
	if c.opts.ClientAddr != nil {
		client = c.opts.ClientAddr(n.ID)
	}
	var tasks []cluster.LeaderTask
	if c.opts.LeaderTasks != nil {
		tasks = c.opts.LeaderTasks(n.ID)
	}
	var seeds func() []string
	if c.opts.Seeds {
		seeds = c.addrs
	}
	n.Metrics = prometheus.NewRegistry()
	n.Node, err = cluster.Open(cluster.Config{
		Seeds: seeds, ClientNames: slices.Clone(c.opts.ClientNames),
		ID: n.ID, DataDir: filepath.Join(n.Dir, "data"), AdvertisePeer: cmp.Or(n.Advertise, n.addr),
		AdvertiseClient: client,
		Seal:            n.Seal, Directory: directory, Transport: n.Mux, Gossip: c.opts.Gossip,
		Profile: c.opts.Profile, Development: c.opts.Development, Clock: clock.Now, Logger: log,
		Stabilize: c.opts.Stabilize, DiskReserve: c.opts.DiskReserve, CheckpointEvery: c.opts.CheckpointEvery,
		CatchUpBytes: c.opts.CatchUpBytes, SnapshotBytes: c.opts.SnapshotBytes, Level: c.opts.Levels[n.ID],
		PreferredLeader: c.opts.Preferred[n.ID], ReturnAfter: c.opts.ReturnAfter, Metrics: n.Metrics,
		Exit: func(_ int, why error) { panic(fmt.Sprintf("%s: %v", n.ID, why)) },
	}, tasks...)
	if err != nil {
		return errors.Join(err, n.Mux.Close(), n.Seal.Close())
	}
	n.running = true
	if c.stable { // the leader sends heartbeats less often than the normal timeout requires
		return n.OverrideTimeouts(stableTimeout)
	}
	return nil
}

// Move makes a node listen on a different port after its next start.
func (n *Node) Move() {
	n.c.mu.Lock()
	defer n.c.mu.Unlock()
	n.addr = ""
}

func (c *Cluster) addrs() (list []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.Nodes {
		if n.addr != "" {
			list = append(list, n.addr)
		}
	}
	return list
}

// Close stops all nodes.
func (c *Cluster) Close() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for _, n := range c.Nodes {
		n.stop(ctx)
	}
}

// Key returns the fingerprint of the node's identity key.
func (n *Node) Key() [32]byte { return transport.Fingerprint(n.Seal.Identity().Public()) }

// PublicKey returns the identity key in PKIX form.
func (n *Node) PublicKey() []byte {
	b, err := x509.MarshalPKIXPublicKey(n.Seal.Identity().Public())
	if err != nil {
		n.c.T.Fatal(err)
	}
	return b
}

// Addr returns the address of the node's peer port.
func (n *Node) Addr() string { return n.addr }

func (c *Cluster) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), Patience)
}

// Transfer transfers leadership from one node to another, and waits until leadership has moved.
func (c *Cluster) Transfer(from, to *Node) {
	c.T.Helper()
	c.Await("leadership to move", func() bool {
		if from.IsLeader() {
			ctx, cancel := c.context()
			defer cancel()
			// the error is ignored, because Await retries until leadership has moved
			_ = from.TransferLeadership(ctx, to.ID)
		}
		return to.IsLeader() || !from.IsLeader()
	})
}

// Forget kills a node, deletes its data, and starts it again as a new node with the same seal
// device.
func (c *Cluster) Forget(n *Node) {
	c.T.Helper()
	c.Kill(n)
	if err := os.RemoveAll(filepath.Join(n.Dir, "data")); err != nil {
		c.T.Fatal(err)
	}
	c.Restart(n)
}
