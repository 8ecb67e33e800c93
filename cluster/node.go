// Package cluster runs a node of a cluster. It commits records with Raft, keeps the cluster's keys and its membership, and does
// the duties of a leader. DESIGN.md shows the parts and the path of a request.
//
// These files are below DataDir:
//
//	raft.db      Raft's log and vote (package logstore)
//	raft.journal the newest entries of the log
//	state/       the replicated state (package fsm); after a crash it is brought up to date from the log
//	snapshots/   snapshots of the state
//	shares/      this node's share of each deal that is still needed, encrypted by its HSM (keys_sharefile.go)
//	reserve      takes up disk space, which the node frees when the disk is full (disk.go)
//	seeds        the members that the answer to a join named; kept until this node has the state
//	head         the last checkpoint that this node signed
//	gossip       the gossip keys
//	recovery     a recovery from a lost quorum that is not in the log yet
//	members      the members whose MACs this node has checked; it needs them while it is sealed (keys_known.go)
//	serving-keys the keys for the TLS handshakes of clients (keys_serving.go)
//
// The last six are encrypted by this node's HSM (seal.WriteFile). A crash leaves either the old or the new content of each
// file. No key is on the disk unencrypted.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hizo/hizo/cluster/logstore"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Transport is the part of transport.Mux that a node uses. The other ends of Raft and Peers are members, according to the
// Directory. The other ends of Joiners may be any node that has proven its key.
type Transport interface {
	Raft() raft.StreamLayer
	Peers() net.Listener
	Joiners() net.Listener
	DialPeer(ctx context.Context, id string) (net.Conn, error)
	DialJoin(ctx context.Context, addr string, want [32]byte) (net.Conn, error)
	Credentials() credentials.TransportCredentials
	PeerOf(ctx context.Context) (Peer, bool)
	Warm(ctx context.Context, ids []string)
	Drop(id string)
	Limited() limit.Flood
}

// Config of a node. The node closes neither Transport nor Seal.
type Config struct {
	ID      string
	DataDir string

	AdvertisePeer   string // host:port where other nodes reach the peer port
	AdvertiseClient string // host:port where clients reach this node

	Seal      seal.Seal
	Directory *Directory
	Transport Transport
	Gossip    StartGossip // nil: no gossip

	// Seeds returns peer addresses to try for members that are not at the address in the state. nil: there are none.
	Seeds func() []string
	// ClientNames are DNS names and IP addresses by which clients reach the cluster. While this node leads, it puts them into the
	// certificates of all members.
	ClientNames []string

	Profile     Profile
	Development bool
	Clock       func() time.Time // default time.Now
	Logger      *slog.Logger

	// Level is the highest feature level that this node's build knows. 0: the one of package fsm. Tests of upgrades set it.
	Level uint32
	// Stabilise is how long a member has to keep up with the log before it becomes a voter; default 5 s. It counts until an
	// administrator sets the time in the state (fsm.Membership). The first three voters do not wait for the default.
	Stabilise time.Duration

	// PreferredLeader makes other leaders hand leadership to this node (preferred.go).
	PreferredLeader bool
	// ReturnAfter is how long a preferred leader has to be fit before this node hands leadership to it; default 1 minute.
	ReturnAfter time.Duration

	// CheckpointEvery is how often the leader makes a checkpoint while there are new audit records; default 10 s.
	CheckpointEvery time.Duration

	// SnapshotBytes is the size of the log after a snapshot at which the next one is taken; default 64 MiB.
	SnapshotBytes int64

	// CatchUpBytes is the most log that is kept for a member that is catching up; default 2 GiB.
	CatchUpBytes int64

	// DiskReserve is how many bytes of disk space are kept for this node, but at most a twentieth of the file system. 0: none.
	DiskReserve uint64

	// LeaderTasks are leader duties of other packages, such as rotating secrets.
	LeaderTasks []LeaderTask

	// Exit ends the process when data could be lost or differ between nodes if it went on; default: log, then os.Exit.
	Exit func(code int, why error)

	Metrics prometheus.Registerer // nil: no metrics are registered
}

func (cfg *Config) defaults() error {
	if cfg.ID == "" || cfg.DataDir == "" || cfg.Seal == nil || cfg.Directory == nil || cfg.Transport == nil {
		return errors.New("a node needs an ID, a DataDir, a Seal, a Directory and a Transport")
	}
	cfg.fill()
	return nil
}

func (cfg *Config) fill() {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Stabilise <= 0 {
		cfg.Stabilise = stabilise
	}
	if cfg.ReturnAfter <= 0 {
		cfg.ReturnAfter = time.Minute
	}
	if cfg.CheckpointEvery <= 0 {
		cfg.CheckpointEvery = 10 * time.Second
	}
	if cfg.SnapshotBytes <= 0 {
		cfg.SnapshotBytes = snapshotBytes
	}
	if cfg.CatchUpBytes <= 0 {
		cfg.CatchUpBytes = catchUpBytes
	}
	if cfg.Exit == nil {
		log := cfg.Logger
		cfg.Exit = func(code int, why error) {
			log.Error("this node stops", "error", why)
			os.Exit(code)
		}
	}
}

// halt ends the process, because data could be lost or differ between nodes if it went on.
func (cfg *Config) halt(err error) { cfg.Exit(1, err) }

// Node is a member of a cluster, or a node that is not a member yet. Its methods open and close it, and lead. Its parts keep
// their own state, and have fields for what they use of each other:
//
//	keys         gets, keeps and renews the cluster's keys (keys.go)
//	roster       keeps the members, their addresses and their votes (roster.go)
//	checkpoints  collects signatures of the audit log (checkpoints.go)
//	proposer     commits records in groups (propose.go)
//	handover     hands leadership to another node (handover.go)
//	preference   brings leadership back to a preferred leader (preferred.go)
//	clock        compares the clocks of the members (clock.go)
//	catchUp      keeps the log for members that are behind (catchup.go)
//	disk         watches the free disk space (disk.go)
//	gossip       spreads the members' addresses (gossip.go)
type Node struct {
	*common

	keys        *KeyManager
	roster      *MembershipManager
	checkpoints *checkpoints
	proposer    *proposer
	handover    *handover
	clock       *clocks
	catchUp     *catchUp
	disk        *disk
	gossip      *gossiper
	preference  preference

	logs     *logstore.Store
	parallel *parallelLog // logs, as Raft uses it
	snaps    *fsm.Snapshots
	notify   chan bool // from Raft: whether this node leads now
	metrics  *nodeMetrics

	servers   []*grpc.Server
	joins     *joinServer
	cancel    context.CancelCauseFunc // of ctx
	closed    atomic.Bool
	leaders   leaderWatch
	duties    []LeaderTask  // cfg.LeaderTasks; each runs once at a time
	begun     atomic.Uint64 // the last term in which this node led and had applied all earlier entries
	unhealthy time.Time     // when this node last handed leadership over because its seal did not answer; used by healthDuty only
	recovery  sealFile[recoveryFile]
}

// Open starts a node. A node without a state waits for Init or Join. A node with a state starts sealed, and unseals itself as
// soon as enough other nodes answer.
func Open(cfg Config) (_ *Node, err error) {
	if err := cfg.defaults(); err != nil {
		return nil, err
	}
	n := &Node{common: &common{cfg: cfg, log: cfg.Logger.With("component", "cluster")}, notify: make(chan bool, 16), metrics: newNodeMetrics(cfg.Metrics)}
	for _, duty := range cfg.LeaderTasks {
		n.duties = append(n.duties, oneAtATime(duty))
	}
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	var undo []func()
	defer func() {
		if err != nil {
			n.cancel(ErrShutdown)
			for i := len(undo) - 1; i >= 0; i-- {
				undo[i]()
			}
		}
	}()

	if err := CheckFormat(cfg.DataDir); err != nil {
		return nil, err
	}
	if err := finishRestore(cfg.DataDir); err != nil {
		return nil, err
	}
	for _, dir := range []string{cfg.DataDir, n.path("state"), n.path("snapshots"), n.path("shares")} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("data directory: %w", err)
		}
	}
	n.disk = openDisk(cfg.DataDir, n.path("reserve"), cfg.DiskReserve, n.log)
	if err := n.makeParts(); err != nil {
		return nil, err
	}
	rc, err := raftConfig(cfg, n.notify)
	if err != nil {
		return nil, err
	}
	if err := n.openStorage(rc, &undo); err != nil {
		return nil, err
	}
	if cl, ok := n.store.Cluster(); ok && cl.Development && !cfg.Development {
		return nil, errors.New("this data directory belongs to a development cluster of hizod dev: a server does not start with it. Choose another data_dir")
	}
	if err := n.checkSeal(n.ctx); err != nil {
		return nil, err
	}
	if err := n.roster.loadSeeds(); err != nil {
		return nil, err
	}
	if err := n.checkRecovery(); err != nil {
		return nil, err
	}
	if n.keys.serving, err = openServingKeys(n.ctx, cfg); err != nil {
		return nil, err
	}
	n.roster.refreshDirectory()

	trans := raftTransport(cfg.Transport.Raft(), n.snaps.Newest, cfg.Logger)
	undo = append(undo, func() { _ = trans.Close() })
	n.catchUp.logs = n.logs
	n.parallel = &parallelLog{twoStepLog: keptLog{Store: n.logs, catchUp: n.catchUp, snapshot: n.snaps.Newest}, halt: n.cfg.halt}
	sender := parallelTransport{snapshotSender{trans, n.catchUp}, n.parallel}
	if n.raft, err = raft.NewRaft(rc, n.store, n.parallel, n.logs, parallelSnapshots{n.snaps, n.parallel}, sender); err != nil {
		return nil, fmt.Errorf("start raft: %w", err)
	}
	n.parallel.raft.Store(n.raft)
	n.proposer = newProposer(n.raft, func() int64 { return cfg.Clock().UnixMilli() }, n.leaderInfo, n.IsLeader, cfg.Metrics)
	n.handover.proposer = n.proposer
	n.serve()

	n.registerGauges(cfg.Metrics)
	n.leaders.follow(n.raft, n.metrics.leaderChanges)
	for _, loop := range []func(){
		n.followState, n.followFiles, n.followLeadership, n.snapshotLoop, n.catchUp.loop, n.diskLoop,
		n.keys.unsealLoop, n.keys.servingLoop, n.roster.announceLoop, n.roster.locateLoop, n.gossip.loop,
	} {
		n.wg.Go(loop)
	}
	return n, nil
}

// makeParts makes the parts that do not need the state yet.
func (n *Node) makeParts() error {
	n.peers = newPeerClients(n.cfg.Transport)
	n.clock = newClocks(n.common)
	n.recovery = newSealFile[recoveryFile](n.common, recoveryName, recoveryName)
	n.checkpoints = &checkpoints{common: n.common, head: newSealFile[head](n.common, headFile, headName)}
	n.keys = &KeyManager{common: n.common, node: n, known: &knownMembers{file: newSealFile[knownFile](n.common, knownName, knownName)}}
	n.keys.dropped = make(chan struct{}, 1)
	n.gossip = &gossiper{common: n.common, keys: n.keys, file: newSealFile[[][]byte](n.common, gossipFile, gossipFile)}
	n.handover = &handover{common: n.common, keys: n.keys, leaders: &n.leaders}
	n.roster = &MembershipManager{common: n.common, leader: n, handover: n.handover, keys: n.keys, gossip: n.gossip, seed: newSealFile[seedFile](n.common, seedName, seedName)}
	n.roster.census = &census{probe: n.roster.askApplied}
	n.catchUp = &catchUp{common: n.common, disk: n.disk, needs: map[string]uint64{}}
	n.keys.caughtUp = n.catchUp.caughtUp
	var err error
	if n.keys.files, err = openShareFiles(n.path("shares"), n.cfg.Seal, n.cfg.ID); err != nil {
		return err
	}
	return nil
}

// Close stops the node. A leader first hands its leadership over, which ctx limits. Callers whose record is being committed get
// *UnknownOutcomeError. Callers whose record still waits get ErrShutdown.
func (n *Node) Close(ctx context.Context) error {
	if n.closed.Swap(true) {
		return nil
	}
	if n.raft.State() == raft.Leader {
		n.handover.try(ctx, "this node stops", "")
	}
	n.cancel(ErrShutdown)
	for _, s := range n.servers {
		s.Stop()
	}
	n.leaders.stop(n.raft)
	future := n.raft.Shutdown()
	n.proposer.shutdown()
	err := future.Error()
	n.wg.Wait()
	n.peers.close()
	n.keys.close()
	return errors.Join(err, n.parallel.flush(), n.store.Close(), n.logs.Close())
}

// Keys returns the part of the node that keeps the cluster's keys.
func (n *Node) Keys() *KeyManager { return n.keys }

// Roster returns the part of the node that keeps the membership.
func (n *Node) Membership() *MembershipManager { return n.roster }

// Keyring returns the keys, or ErrSealed.
func (n *Node) Keyring() (*keyring.Keyring, error) { return n.keys.Keyring() }

// Propose commits one record. This node must lead. It returns the decision of Apply, as soon as this node has applied the
// record. If the error is *UnknownOutcomeError, the record may still be committed. With any other error nothing was proposed:
// *NotLeaderError, ErrSealed, ErrOverloaded, ErrTooLarge, ErrClockSkew, ErrShutdown, ErrDiskFull or the context's error.
func (n *Node) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	return n.ProposeAfter(ctx, cmd, nil)
}

// ProposeAfter is like Propose. It also calls the function enqueued as soon as the record is in the queue. Records commit in the order of the
// queue. enqueued must not block.
func (n *Node) ProposeAfter(ctx context.Context, cmd fsm.Command, enqueued func()) (fsm.Result, error) {
	if n.keys.sealed() && !cmd.Kind().Keyless {
		if !n.IsLeader() { // the leader may be unsealed, so the caller should ask there
			return fsm.Result{}, &NotLeaderError{Leader: n.leaderInfo()}
		}
		return fsm.Result{}, ErrSealed
	}
	if err := n.mayPropose(cmd); err != nil {
		return fsm.Result{}, err
	}
	if n.disk.refuses.Load() && n.IsLeader() { // if this node no longer leads, the proposer returns the leader's address
		return fsm.Result{}, ErrDiskFull
	}
	if _, correct := cmd.Body.(*fsm.ClockCorrect); correct {
		return n.correctTime(ctx, cmd)
	}
	record, err := encodeRecord(cmd)
	if err != nil {
		return fsm.Result{}, err
	}
	return n.proposer.propose(ctx, record, enqueued)
}
