package replica

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/credentials"

	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/transport/limit"
)

// Transport is the part of transport.Mux that a node uses. The listeners returned by Raft and Peers
// accept only members listed in the Directory. The listener returned by Joiners accepts any node
// that has proven possession of its key.
type Transport interface {
	Raft() raft.StreamLayer
	Peers() net.Listener
	Joiners() net.Listener
	DialPeer(ctx context.Context, id string) (net.Conn, error)
	DialJoin(ctx context.Context, addr string, want [32]byte) (net.Conn, error)
	Credentials() credentials.TransportCredentials
	PeerOf(ctx context.Context) (directory.Peer, bool)
	Warm(ctx context.Context, ids []string)
	Drop(id string)
	Limited() limit.Flood
}

// Config configures a node. The node closes neither Transport nor Seal.
type Config struct {
	ID      string
	DataDir string

	AdvertisePeer   string // host:port where other nodes reach the peer port
	AdvertiseClient string // host:port where clients reach this node

	Seal      seal.Seal
	Directory *directory.Directory
	Transport Transport
	Gossip    StartGossip // starts gossip; nil disables it

	// Seeds returns peer addresses to try when a member is not at its recorded address. The
	// function may be nil.
	Seeds func() []string
	// ClientNames are DNS names and IP addresses by which clients reach the cluster. While this
	// node leads, it puts them into the certificates of all members.
	ClientNames []string

	Profile     Profile
	Development bool
	Clock       func() time.Time // default time.Now
	Logger      *slog.Logger

	// Level overrides the highest feature level that this node supports, for upgrade tests. 0 means
	// fsm.HighestLevel.
	Level uint32
	// Stabilize is how long a member must stay caught up before it is promoted to voter. The
	// default is 5 s. The wait is skipped while there are fewer than three voters. If the cluster
	// has stored membership settings (fsm.Membership), the duration in those settings always
	// applies instead.
	Stabilize time.Duration

	// PreferredLeader marks this node as a preferred leader. Other nodes transfer leadership to it.
	PreferredLeader bool
	// ReturnAfter is how long a preferred leader must be healthy before this node, as the leader,
	// transfers leadership to it. The default is 1 minute.
	ReturnAfter time.Duration

	// CheckpointEvery is how often the leader creates a signed checkpoint of the audit log while
	// there are new records; default 10 s.
	CheckpointEvery time.Duration

	// SnapshotBytes is how much the log may grow before the next snapshot is taken; default 64 MiB.
	SnapshotBytes int64

	// CatchUpBytes limits the log retained for a member that is catching up; default 2 GiB.
	CatchUpBytes int64

	// DiskReserve is the disk space reserved for this node, in bytes. It is capped at a twentieth
	// of the file system. 0 disables the reserve.
	DiskReserve uint64

	// Exit terminates the process when continuing could lose data or make replicas diverge. The
	// default logs the error and calls os.Exit.
	Exit func(code int, why error)

	Metrics prometheus.Registerer // metrics registry; nil disables metrics
}

// DefaultStabilize is the default of Config.Stabilize: several times the duration of an election.
const DefaultStabilize = 5 * time.Second

// SetDefaults sets the fields that are zero to their defaults.
func (cfg *Config) SetDefaults() {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.Stabilize = cmp.Or(cfg.Stabilize, DefaultStabilize)
	cfg.ReturnAfter = cmp.Or(cfg.ReturnAfter, time.Minute)
	cfg.CheckpointEvery = cmp.Or(cfg.CheckpointEvery, 10*time.Second)
	cfg.SnapshotBytes = cmp.Or(cfg.SnapshotBytes, snapshotBytes)
	cfg.CatchUpBytes = cmp.Or(cfg.CatchUpBytes, catchUpBytes)
	if cfg.Exit == nil {
		log := cfg.Logger
		cfg.Exit = func(code int, why error) {
			log.Error("this node stops", "error", why)
			os.Exit(code)
		}
	}
}

// Halt terminates the process through Exit.
func (cfg *Config) Halt(err error) { cfg.Exit(1, err) }

// Gossip spreads the members' addresses. An address learned through gossip is not trusted until the
// member has authenticated at that address.
type Gossip interface {
	// SetKeys sets the gossip keys. The first key is used for encryption, and all keys are tried
	// for decryption.
	SetKeys(keys [][]byte) error
	Join(peerAddrs []string) error
	PeerAddrs() map[string]string // self-reported addresses of live members, by ID
	Close() error
}

// GossipConfig configures gossip.
type GossipConfig struct {
	ID       string
	PeerAddr string // where other nodes reach the peer port
	Label    string // label that identifies the cluster
	// gossip keys, 32 bytes each; outgoing messages are encrypted with the first key
	Keys  [][]byte
	Admit func(id string) bool // reports whether id is a member
}

// StartGossip starts gossip. The main program supplies this function, because the gossip addresses
// and networks are part of its configuration.
type StartGossip func(GossipConfig) (Gossip, error)
