// Package cluster runs one node of a cluster. A Node commits records with Raft, manages the
// cluster's keys and membership, and runs the leader tasks. DESIGN.md describes the packages it is
// made of and the path of a request.
//
// The data directory contains:
//
//	raft.db      Raft's log and vote (package logstore)
//	raft.journal the newest entries of the log
//	state/       the replicated state (package fsm); after a crash it is brought up to date from the log
//	snapshots/   snapshots of the state
//	shares/      this node's share of each deal that is still needed, encrypted by its HSM
//	reserve      takes up disk space, which the node frees when the disk is full
//	seeds        the member list from the join response, used until this node has the state
//	head         the last checkpoint that this node signed
//	gossip       the gossip keys
//	recovery     a recovery from a lost quorum that is not in the log yet
//	members      the members whose MACs this node has checked; it needs them while it is sealed
//	serving-keys the keys for the TLS handshakes of clients
//
// The last six files are encrypted by this node's HSM (seal.WriteFile). A crash leaves either the
// old or the new content of each file. No key is stored unencrypted.
package cluster

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/cluster/internal/clock"
	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/recovery"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// Node is a cluster member, or a node that has not joined a cluster yet. It connects the packages
// below cluster/internal, serves the RPCs of other members, and runs the leader tasks.
type Node struct {
	replica *replica.Replica
	cfg     Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	keys        *keys.Manager
	membership  *membership.Manager
	checkpoints *checkpoint.Manager
	clock       *clock.Monitor
	recovery    *recovery.Pending
	preference  preference
	self        selfCheck

	servers []*grpc.Server
	joins   *membership.JoinServer
	tasks   []LeaderTask // leader tasks supplied by other packages
	// the last Raft term in which this node was leader and had applied all entries of earlier terms
	begun  atomic.Uint64
	closed atomic.Bool

	sealHealth atomic.Pointer[SealHealth] // never nil; written by runSealCheckLoop
	// whether this node leads, and every quorum includes a follower whose disk is low, or is full
	quorumLow, quorumFull atomic.Bool
}

// Open starts a node. A node without state waits for Init or Join. A node with state starts sealed,
// and unseals itself as soon as enough other nodes are reachable. Whenever the node is the leader,
// it runs the given tasks in addition to its own leader tasks.
func Open(cfg Config, tasks ...LeaderTask) (*Node, error) {
	if cfg.ID == "" || cfg.DataDir == "" || cfg.Seal == nil || cfg.Directory == nil || cfg.Transport == nil {
		return nil, errors.New("a node needs an ID, a DataDir, a Seal, a Directory and a Transport")
	}
	cfg.SetDefaults()
	if err := CheckFormat(cfg.DataDir); err != nil {
		return nil, err
	}
	if err := recovery.FinishRestore(cfg.DataDir); err != nil {
		return nil, err
	}
	r, err := replica.Open(cfg)
	if err != nil {
		return nil, err
	}
	n := &Node{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store, peers: r.Peers,
		checkpoints: checkpoint.NewManager(r), clock: clock.NewMonitor(r),
	}
	n.sealHealth.Store(&SealHealth{})
	n.loadForged()
	for _, task := range tasks {
		n.tasks = append(n.tasks, serializeTask(task))
	}
	if err := n.start(); err != nil {
		_ = r.Close()
		return nil, err
	}
	return n, nil
}

// start checks the data directory, loads the node's files, and starts Raft and the background
// loops.
func (n *Node) start() (err error) {
	r := n.replica
	if cl, ok := n.store.Cluster(); ok && cl.Development && !n.cfg.Development {
		return errors.New("this data directory belongs to a development cluster of hizod dev: a server does not start with it. Choose another data_dir")
	}
	if err := r.CheckSeal(r.Ctx); err != nil {
		return err
	}
	if n.recovery, err = recovery.OpenPending(r); err != nil {
		return err
	}
	if n.keys, err = keys.NewManager(r, n.commitOwnRecord); err != nil {
		return err
	}
	if n.membership, err = membership.NewManager(r, n.keys, n); err != nil {
		return err
	}
	if err := r.Start(); err != nil {
		return err
	}
	n.startPeerServers()
	if n.cfg.Metrics != nil {
		n.cfg.Metrics.MustRegister(prometheus.CollectorFunc(n.collectCertificateExpiry))
	}
	for _, loop := range []func(){
		n.followState, n.followFiles, n.followLeadership, n.diskLoop, n.keys.RunUnsealLoop, n.keys.RunServingKeyLoop,
		n.membership.RunAnnounceLoop, n.membership.RunLocateLoop, n.membership.Gossip.Run, n.runSealCheckLoop,
		n.clock.RunOffsetLoop, n.selfCheckLoop,
	} {
		r.Background.Go(loop)
	}
	return nil
}

// Close stops the node. A leader first tries to transfer leadership, and gives up when ctx is done.
// Pending Propose calls return *UnknownOutcomeError if their record is being committed, and
// ErrShutdown if it is still queued.
func (n *Node) Close(ctx context.Context) error {
	if n.closed.Swap(true) {
		return nil
	}
	if n.replica.Raft.State() == raft.Leader {
		n.membership.Leadership.TryTransfer(ctx, membership.ReasonShutdown, "")
	}
	err := n.replica.Stop(func() {
		for _, s := range n.servers {
			s.Stop()
		}
	})
	n.keys.Close()
	return errors.Join(err, n.replica.Close())
}

// ID returns the ID of this node. Audit records of the node's own actions have the principal
// "node/ID".
func (n *Node) ID() string { return n.cfg.ID }

// Store returns the replicated state, as far as this node has applied it.
func (n *Node) Store() *fsm.Store { return n.store }

// Initialized reports whether this node has the state of a cluster.
func (n *Node) Initialized() bool { return n.replica.Initialized() }

// IsLeader reports whether this node believes that it is the leader. The result can be out of date:
// only committing a record proves leadership.
func (n *Node) IsLeader() bool { return n.replica.IsLeader() }

// DiskFull reports whether the disk is so full that this node, if it is the leader, rejects
// requests from jobs with ErrDiskFull.
func (n *Node) DiskFull() bool { return n.admit(func() bool { return false }) != nil }

// Stalled returns an error if Raft's main loop, the state machine or the goroutine that proposes
// records has stopped making progress. Stalled never blocks, but other methods may block on a
// stalled node.
func (n *Node) Stalled() error { return n.replica.Stalled() }

// Keys returns the node's key manager.
func (n *Node) Keys() KeyManager { return n.keys }

// Membership returns the node's membership manager.
func (n *Node) Membership() MembershipManager { return n.membership }

// Keyring returns the cluster's keyring, or ErrSealed if this node is sealed.
func (n *Node) Keyring() (*keyring.Keyring, error) { return n.keys.Keyring() }

// Propose commits one record on the leader, and returns the result of Apply once this node has
// applied it. After *UnknownOutcomeError the record may still commit. Any other error means that
// nothing was proposed: *NotLeaderError, *LevelError, ErrSealed, ErrOverloaded, ErrTooLarge,
// ErrClockSkew, ErrShutdown, ErrDiskFull or the context's error.
func (n *Node) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return n.ProposeAfter(ctx, cmd, nil)
}

// ProposeAfter is like Propose, but calls the `enqueued` callback as soon as the record is queued.
// The callback must not block. Records commit in queue order.
func (n *Node) ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error) {
	if n.keys.Sealed() && !cmd.Kind().Keyless {
		if !n.IsLeader() { // redirect to the leader, which may be unsealed
			return fsm.Result{}, &NotLeaderError{Leader: n.replica.Leader()}
		}
		return fsm.Result{}, ErrSealed
	}
	if err := n.checkLevel(cmd); err != nil {
		return fsm.Result{}, err
	}
	if err := n.admit(func() bool { return n.store.MayUseReserve(&cmd) }); err != nil && n.IsLeader() {
		return fsm.Result{}, err
	}
	if _, correct := cmd.Body.(*fsm.ClockCorrect); correct {
		return n.clock.CorrectTime(ctx, cmd)
	}
	record, err := replica.EncodeRecord(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	return n.replica.Proposer.Propose(ctx, record, enqueued)
}
