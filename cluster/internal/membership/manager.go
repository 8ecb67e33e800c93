// Package membership manages the members of a cluster: joining, approval, addresses, gossip, health
// tracking, promotion to voter, and leadership transfer.
package membership

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Manager maintains the members of the cluster, their addresses, and the set of voters.
type Manager struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store
	peers   *replica.PeerClients

	leader     replica.Leader // local node, through which records are proposed
	Leadership *LeadershipTransfer
	keys       *keys.Manager
	Health     *HealthTracker
	Gossip     *Gossiper

	JoinMu limit.Mutex // serializes Init and Join
	seed   replica.SealedFile[seedFile]

	// offeredKeys maps a member's identity key to the public TLS key (PKIX) for which the member
	// wants a certificate. See renewCertificate.
	offeredKeys sync.Map

	observations sync.Map // member ID to the Observation of the last health poll, if that succeeded
	// seeds is the member list that this node received when it joined. It is nil if the node has
	// not joined.
	seeds atomic.Pointer[seedFile]

	refreshing sync.Mutex // serializes RefreshDirectory
}

// NewManager returns the membership manager of a replica, and fills Config.Directory with the
// current members. The leader argument is the local node, through which the manager proposes
// records.
func NewManager(r *replica.Replica, km *keys.Manager, leader replica.Leader) (*Manager, error) {
	m := &Manager{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store, peers: r.Peers, keys: km, leader: leader,
		seed: replica.NewSealedFile[seedFile](r, replica.SeedsFile, replica.SeedsFile),
	}
	m.Health = &HealthTracker{Probe: m.fetchApplied}
	m.Leadership = &LeadershipTransfer{replica: r, cfg: r.Config, log: r.Log, store: r.Store, peers: r.Peers, keys: km}
	m.Gossip = &Gossiper{
		replica: r, cfg: r.Config, log: r.Log, store: r.Store, keys: km,
		file: replica.NewSealedFile[[][]byte](r, replica.GossipFile, replica.GossipFile),
	}
	if err := m.loadSeeds(); err != nil {
		return nil, err
	}
	m.RefreshDirectory()
	return m, nil
}

// WasAdmitted reports whether a cluster has accepted this node's join request.
func (mm *Manager) WasAdmitted() bool { return mm.seeds.Load() != nil }
