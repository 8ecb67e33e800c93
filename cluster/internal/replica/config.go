package replica

import (
	"context"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/credentials"

	"github.com/hizo/hizo/crypto/seal"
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

	// Exit ends the process when data could be lost or differ between nodes if it went on; default: log, then os.Exit.
	Exit func(code int, why error)

	Metrics prometheus.Registerer // nil: no metrics are registered
}

// DefaultStabilise is the default of Config.Stabilise: several times the duration of an election.
const DefaultStabilise = 5 * time.Second

// SetDefaults sets the fields that are zero to their defaults.
func (cfg *Config) SetDefaults() {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Stabilise <= 0 {
		cfg.Stabilise = DefaultStabilise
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

// Halt ends the process, because data could be lost or differ between nodes if it went on.
func (cfg *Config) Halt(err error) { cfg.Exit(1, err) }

// Gossip spreads the members' addresses. An address from gossip is only a hint. It counts when the member has proven its key
// there.
type Gossip interface {
	SetKeys(keys [][]byte) error // the first one sends, all are understood
	Join(peerAddrs []string) error
	PeerAddrs() map[string]string // of members that are alive, by id, as they say themselves
	Close() error
}

// GossipConfig configures gossip.
type GossipConfig struct {
	ID       string
	PeerAddr string               // where other nodes reach the peer port
	Label    string               // names the cluster
	Keys     [][]byte             // 32 bytes each, the one that sends first
	Admit    func(id string) bool // is this a member
}

// StartGossip starts gossip. The program provides it, because it knows the addresses and networks from its configuration.
type StartGossip func(GossipConfig) (Gossip, error)
