package cluster

import (
	"context"
	"crypto/rand"
	"log/slog"

	"github.com/hashicorp/raft"

	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// TokenWithOtherSecret returns a copy of a join token whose secret is replaced with one that the
// cluster does not know.
func TokenWithOtherSecret(text string) (string, error) {
	t, err := membership.ParseJoinToken(text)
	if err != nil {
		return "", err
	}
	rand.Read(t.Secret[:])
	return t.Text(), nil
}

// AskForShare requests a member's current key share, even if this node is not entitled to it.
func (n *Node) AskForShare(ctx context.Context, holder string) error {
	cl, _ := n.store.Cluster()
	stored, ok := n.store.Deal(cl.Deal)
	if !ok {
		return ErrNoNodeShares
	}
	var deal shares.Deal
	if err := deal.UnmarshalBinary(stored.Body); err != nil {
		return err
	}
	share, err := n.keys.RequestShare(ctx, holder, cl.Deal, deal)
	share.Wipe()
	return err
}

// SignCheckpoint signs a checkpoint, as this node does when the leader asks.
func (n *Node) SignCheckpoint(ctx context.Context, cp fsm.Checkpoint) ([]byte, error) {
	return n.checkpoints.Sign(ctx, cp)
}

// CollectSignatures asks the members to sign a checkpoint of the whole audit log, as the leader
// would if the previous checkpoint had the given size.
func (n *Node) CollectSignatures(ctx context.Context, size uint64) ([]fsm.Signature, error) {
	cl, _ := n.store.Cluster()
	cp := fsm.Checkpoint{Origin: checkpoint.OriginOf(cl), Size: n.store.AuditSize(), Time: n.store.Time()}
	root, err := n.store.TreeRoot(cp.Size)
	if err != nil {
		return nil, err
	}
	cp.Root = root[:]
	return n.checkpoints.CollectSignatures(ctx, cp, n.store.SignersAt(size), n.store.SignersAt(cp.Size))
}

// ProposeDeal proposes a deal (a set of Shamir shares) without finishing it, like a leader that
// crashes during a reshare.
func (n *Node) ProposeDeal(ctx context.Context) (uint64, error) {
	cl, _ := n.store.Cluster()
	ids := n.replica.Voters()
	secret, deal, list, err := shares.Split(cl.ID, shares.NodeSet, len(ids)/2+1, len(ids))
	if err != nil {
		return 0, err
	}
	defer secret.Wipe()
	body, err := deal.MarshalBinary()
	if err != nil {
		return 0, err
	}
	cmd := replica.NodeCommand(n.cfg.ID, &fsm.DealPropose{Deal: fsm.Deal{
		Body: body, Members: ids, Threshold: len(ids)/2 + 1, Root: []byte{1}, RootGeneration: cl.RootGeneration,
	}})
	result, err := n.Propose(ctx, cmd)
	if err == nil {
		err = replica.ResultError(result)
	}
	if err != nil {
		return 0, err
	}
	for i, id := range ids {
		if id == n.cfg.ID {
			_, err = n.keys.Shares.Put(ctx, result.Index, deal, list[i])
		}
	}
	return result.Index, err
}

// HeldDeals returns the numbers of the deals (sets of Shamir shares) for which this node has a
// share file.
func (n *Node) HeldDeals() ([]uint64, error) { return n.keys.Shares.Deals() }

// Snapshot takes a snapshot, which flushes the state to disk.
func (n *Node) Snapshot() error { return n.replica.Raft.Snapshot().Error() }

// Compact takes a snapshot, and deletes the log before it as far as Raft allows.
func (n *Node) Compact() error {
	n.replica.Reconfigure(func(c *raft.Config) { c.TrailingLogs = 1 })
	return n.Snapshot()
}

// FirstLog returns the first index in this node's log.
func (n *Node) FirstLog() uint64 {
	first, _ := n.replica.Logs.FirstIndex()
	return first
}

// ForwardTo forwards cmd to the node `to`, with the RPC that a follower uses to forward records to
// the leader.
func (n *Node) ForwardTo(ctx context.Context, to string, cmd fsm.Command) error {
	_, err := n.peers.Client(to).Forward(ctx, &peerpb.ForwardRequest{Command: fsm.EncodeCommand(cmd)})
	return replica.FromStatusError(err)
}

// PushShare sends an invalid share to a node, using the RPC with which a leader distributes shares.
func (n *Node) PushShare(ctx context.Context, to string, deal uint64) error {
	call, err := n.peers.Client(to).CallKey(ctx, &peerpb.CallKeyRequest{})
	if err != nil {
		return replica.FromStatusError(err)
	}
	_, err = n.peers.Client(to).StoreShare(ctx, &peerpb.StoreShareRequest{
		Deal: deal, CallKey: call.Id, Sealed: []byte{1}, Nonce: make([]byte, 32),
	})
	return replica.FromStatusError(err)
}

// PushRoot sends a newly generated, and therefore wrong, root key to a sealed node.
func (n *Node) PushRoot(ctx context.Context, to string) error {
	cl, _ := n.store.Cluster()
	call, err := n.peers.Client(to).CallKey(ctx, &peerpb.CallKeyRequest{})
	if err != nil {
		return replica.FromStatusError(err)
	}
	sealed, err := keyring.SealRootTo(call.PublicKey, keyring.NewRoot(), keyring.Context{
		Cluster: cl.ID, Generation: cl.RootGeneration,
	}, to)
	if err != nil {
		return err
	}
	_, err = n.peers.Client(to).TakeRoot(ctx, &peerpb.TakeRootRequest{CallKey: call.Id, Sealed: sealed})
	return replica.FromStatusError(err)
}

// OwnCommand returns a command whose principal is this node.
func (n *Node) OwnCommand(body fsm.Body, audits ...fsm.Audit) fsm.Command {
	return replica.NodeCommand(n.cfg.ID, body, audits...)
}

// DistributeRootKey sends the root key to the other members, as after a manual unseal, and waits
// until that is done.
func (n *Node) DistributeRootKey(ctx context.Context) { n.keys.DistributeRootKey(ctx) }

// TransferRaw transfers leadership directly through Raft, even to a node that TransferLeadership
// would reject. An election can choose such a node too.
func (n *Node) TransferRaw(to string) error {
	return n.replica.Raft.LeadershipTransferToServer(raft.ServerID(to), raft.ServerAddress(to)).Error()
}

// TransferFor transfers leadership to the best candidate, as the node does for the given reason.
func (n *Node) TransferFor(ctx context.Context, why string) error {
	return n.membership.Leadership.Transfer(ctx, why, "")
}

// RaftTransport returns Raft's transport over a peer port, as nodes use it.
func RaftTransport(stream raft.StreamLayer) interface {
	raft.Transport
	raft.WithClose
} {
	return replica.NewRaftTransport(stream, func() (index, term uint64) { return 0, 0 }, slog.New(slog.DiscardHandler))
}

// Joining returns the gRPC service that joining nodes call.
func (n *Node) Joining() peerpb.JoiningServer { return n.joins }

// DropKeys seals this node without sealing the other nodes, as can happen during a root key
// rotation.
func (n *Node) DropKeys() { n.keys.Seal() }

// EndCooldown cancels the cooldown, and reports whether one was set. The cooldown is the time that
// a preferred leader waits after a short term before it takes leadership back.
func (n *Node) EndCooldown() bool { return n.preference.cooldownUntil.Swap(nil) != nil }

// Reaches reports whether this node can reach another member.
func (n *Node) Reaches(id string) bool {
	_, err := n.replica.CatchUp.FetchApplied(n.replica.Ctx, id)
	return err == nil
}

// PretendQuorumLow makes this node lead as if a majority of the disks were below the reserve. The
// node must have no Config.DiskReserve.
func (n *Node) PretendQuorumLow() { n.quorumLow.Store(true) }

// BlocksFailover reports whether this node would exit if its disk hung.
func (n *Node) BlocksFailover() bool { return n.replica.BlocksFailover() }

// DataPath returns the path of a file in the data directory.
func (n *Node) DataPath(name string) string { return n.replica.Path(name) }
