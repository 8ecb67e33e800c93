package cluster

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// InitRequest describes a new cluster.
type InitRequest struct {
	Name       string
	KeyHolders int // number of key holder shares
	Threshold  int // shares needed to unseal
	// Recipients are the key holders' `age` public keys, in the same order as the shares. Later key
	// rotations encrypt the new shares to these keys. Init itself returns unencrypted shares.
	Recipients []string

	// The first users enroll with a one-time code. These fields are the code's hash, the roles that
	// it grants (default: SecurityEngineer), and its lifetime.
	EnrollmentHash  []byte
	EnrollmentRoles []string
	EnrollmentTTL   time.Duration

	Development     bool
	RequireHardware bool // reject members that use a software seal instead of a hardware device
}

// InitResult contains the key holders' shares. The cluster keeps no copy of them.
type InitResult struct {
	ClusterID [16]byte
	Shares    []shares.Share
	CA        []byte // PEM-encoded CA certificate
}

// ErrInitSeal means that Init failed because of the seal device, before it changed anything.
var ErrInitSeal = errors.New("the cluster was not initialized")

var errInitBadRequest = errors.New("init: bad request")

// Init makes this node the first node of a new cluster, and leaves it unsealed. If the node already
// belongs to a cluster, Init changes nothing and returns ErrAlreadyInitialized. If the node crashes
// before the first record is committed, Init can be called again. The key holder shares from the
// first call are then invalid.
func (n *Node) Init(ctx context.Context, req InitRequest) (InitResult, error) {
	if err := n.membership.JoinMu.LockContext(ctx); err != nil {
		return InitResult{}, err
	}
	defer n.membership.JoinMu.Unlock()
	if n.Initialized() || n.membership.WasAdmitted() {
		return InitResult{}, ErrAlreadyInitialized
	}
	if req.Development && !n.cfg.Development {
		return InitResult{}, fmt.Errorf("%w: only hizod dev creates development clusters", errInitBadRequest)
	}
	if req.RequireHardware && n.cfg.Seal.Kind() == seal.Software {
		return InitResult{}, fmt.Errorf(
			"%w: the cluster is to require seals in hardware, and this node has a software seal", errInitBadRequest)
	}
	// Check the seal device again, because the check at startup may have been days ago.
	if err := replica.ProbeSeal(ctx, n.cfg.Seal); err != nil {
		return InitResult{}, fmt.Errorf("%w: %w", ErrInitSeal, err)
	}
	if len(req.EnrollmentRoles) == 0 {
		req.EnrollmentRoles = []string{fsm.RoleSecurityEngineer}
	}
	serving, err := n.keys.Serving.SaveAndOffer(ctx)
	if err != nil {
		return InitResult{}, fmt.Errorf("%w: %w", ErrInitSeal, err)
	}
	genesis, root, list, err := makeGenesis(n.cfg, n.store.HighestLevel(), serving, req)
	if err != nil {
		return InitResult{}, err
	}
	fail := func(err error) (InitResult, error) {
		root.Wipe()
		keys.WipeShares(list)
		return InitResult{}, err
	}
	if err := n.bootstrap(ctx); err != nil {
		return fail(err)
	}
	result, err := n.proposeAsLeader(ctx, replica.NodeCommand(n.cfg.ID, genesis, fsm.Audit{
		Action: "genesis", Resource: "cluster", Decision: fsm.Allowed,
	}))
	if err != nil {
		return fail(err)
	}
	if result.Code == fsm.CodeInitialized {
		return fail(ErrAlreadyInitialized)
	}
	if err := replica.ResultError(result); err != nil {
		return fail(fmt.Errorf("genesis: %w", err))
	}
	cl, _ := n.store.Cluster()
	ring, err := keys.OpenKeyring(root, cl, keys.KeyLoader(n.store))
	if err != nil {
		return fail(err)
	}
	n.keys.Install(ring, root, cl.RootGeneration)
	n.membership.RefreshDirectory()
	n.keys.SyncVerifiedMembers()
	n.log.Info("initialized", "cluster", fmt.Sprintf("%x", cl.ID))
	return InitResult{ClusterID: cl.ID, Shares: list, CA: cl.CA}, nil
}

// makeGenesis generates the keys of a new cluster and its first record.
func makeGenesis(
	cfg Config, level uint32, serving []byte, req InitRequest,
) (*fsm.Genesis, keyring.Root, []shares.Share, error) {
	fail := func(err error) (*fsm.Genesis, keyring.Root, []shares.Share, error) {
		return nil, keyring.Root{}, nil, err
	}
	var id [16]byte
	rand.Read(id[:])
	now := cfg.Clock().UnixMilli()
	seed, deal, list, err := shares.Split(id, shares.KeyHolderSet, req.Threshold, req.KeyHolders)
	if err != nil {
		return fail(err)
	}
	defer seed.Wipe()
	keyHolders, err := keyring.KeyHolderKey(seed)
	if err != nil {
		return fail(err)
	}
	root := keyring.NewRoot()
	dealBody, err := deal.MarshalBinary()
	if err != nil {
		return fail(err)
	}
	keyHolderRoot, err := keyring.SealForKeyHolders(keyHolders.Public(), root,
		keyring.Context{Cluster: id, Generation: 1, Deal: deal.ID})
	if err != nil {
		return fail(err)
	}

	maker, err := keyring.Open(root, 1, id, keyring.Static())
	if err != nil {
		return fail(err)
	}
	defer maker.Close()
	var wrapped []keyring.WrappedKey
	genesis := &fsm.Genesis{Level: level}
	for _, purpose := range []string{
		keyring.Audit, keyring.AuditHPKE, keyring.CA, keyring.Fingerprint, keyring.Gossip, keyring.MAC,
		keyring.Password, keyring.Pipeline,
	} {
		w, err := maker.Generate(purpose, 1)
		if err != nil {
			return fail(err)
		}
		wrapped = append(wrapped, w)
		genesis.Keys = append(genesis.Keys, keys.ToStoredKey(w, now))
	}
	ring, err := keyring.Open(root, 1, id, keyring.Static(wrapped...))
	if err != nil {
		return fail(err)
	}
	defer ring.Close()
	auditKey, err := ring.HPKE(keyring.AuditHPKE, 1)
	if err != nil {
		return fail(err)
	}
	ca, err := keys.NewCA(ring, 1, id, req.Name, cfg.Clock())
	if err != nil {
		return fail(err)
	}
	public, err := x509.MarshalPKIXPublicKey(cfg.Seal.Identity().Public())
	if err != nil {
		return fail(fmt.Errorf("this node's identity key: %w", err))
	}
	rootID := root.ID()
	genesis.Cluster = fsm.Cluster{
		ID: id, Name: req.Name, Created: now, Development: req.Development, RequireHardware: req.RequireHardware,
		RootGeneration: 1, RootID: rootID[:], MACGeneration: 1, AuditGeneration: 1, AuditPublicKey: auditKey.Public(),
		CA: ca, KeyHolderDeal: dealBody, KeyHolderKey: keyHolders.Public(), KeyHolderRoot: keyHolderRoot,
		KeyHolderRecipients: req.Recipients,
	}
	genesis.Member = fsm.Member{
		ID: cfg.ID, PeerAddr: cfg.AdvertisePeer, ClientAddr: cfg.AdvertiseClient,
		Key: public, SealKind: string(cfg.Seal.Kind()), Approved: true, Level: level,
	}
	// After initialization, clients accept only certificates signed by the cluster's CA, so this
	// node needs such a certificate immediately.
	genesis.Member.ClientCert, err = keys.SignNodeCertificates(ring, ca, genesis.Member, serving,
		cfg.ClientNames, cfg.Clock())
	if err != nil {
		return fail(err)
	}
	genesis.Enrollment = fsm.Enrollment{
		Hash: req.EnrollmentHash, Roles: req.EnrollmentRoles, Expires: now + req.EnrollmentTTL.Milliseconds(),
	}
	mac := func(record fsm.MACed) (m []byte) {
		if err == nil {
			m, err = ring.MAC(1, record.MACDomain(), record.MACBody())
		}
		return m
	}
	genesis.Cluster.MAC = mac(genesis.Cluster)
	genesis.Member.MAC = mac(genesis.Member)
	genesis.Enrollment.MAC = mac(genesis.Enrollment)
	if err != nil {
		return fail(err)
	}
	return genesis, root, list, nil
}

// bootstrap makes this node the only voter of a new Raft cluster. If a Raft log already exists and
// names this node as the only voter, it was left by a crashed Init, and bootstrap reuses it. For
// any other existing log, bootstrap returns ErrAlreadyInitialized.
func (n *Node) bootstrap(ctx context.Context) error {
	err := n.replica.Raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: raft.ServerID(n.cfg.ID), Address: raft.ServerAddress(n.cfg.ID),
	}}}).Error()
	if errors.Is(err, raft.ErrCantBootstrap) {
		servers := n.replica.Raft.GetConfiguration().Configuration().Servers
		if len(servers) != 1 || servers[0].ID != raft.ServerID(n.cfg.ID) {
			return ErrAlreadyInitialized
		}
		err = nil
	}
	if err != nil {
		return fmt.Errorf("bootstrap raft: %w", err)
	}
	return ctx.Err()
}

// proposeAsLeader waits until this node is the leader, and then proposes cmd. The node must be the
// only voter.
func (n *Node) proposeAsLeader(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	for {
		result, err := n.Propose(ctx, cmd)
		if _, notLeader := errors.AsType[*NotLeaderError](err); !notLeader {
			return result, err
		}
		if !replica.Pause(ctx, 20*time.Millisecond) {
			return fsm.Result{}, ctx.Err()
		}
	}
}
