package gate

import (
	"errors"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// View gives access to the replicated state and the encryption keys of an unsealed node.
type View struct {
	Store   *fsm.Store
	Keys    *keyring.Keyring
	Cluster fsm.Cluster
	gate    *Gate
}

// leaderView returns this node's View. It fails unless this node is the leader, is unsealed, and
// has applied all entries of earlier Raft terms. A deposed leader may still get a View, but its
// proposals fail.
func (g *Gate) leaderView() (View, error) {
	if g.node.TermBegun() {
		return g.localView()
	}
	if c, ok := g.node.Store().Cluster(); !ok {
		return View{}, cluster.ErrNotInitialized
	} else if c.Sealed {
		return View{}, apierror.SealedByCommand()
	}
	leader, known := g.node.Leader()
	if _, err := g.node.Keyring(); err != nil && (!known || g.node.IsLeader()) {
		return View{}, err // "sealed" is a more useful error than "no leader"
	}
	// The leader in this error may be this node itself, if it was just elected.
	return View{}, &cluster.NotLeaderError{Leader: leader}
}

// localView returns this node's View if the node is unsealed, whether or not it is the leader. A
// follower's state may be stale, so an authorization based on it is valid in only two cases:
//   - The leader commits the call's audit record, which fails if the state was stale.
//   - The call only returns watch events that were read from the same state.
func (g *Gate) localView() (View, error) {
	store := g.node.Store()
	c, ok := store.Cluster()
	switch {
	case !ok:
		return View{}, cluster.ErrNotInitialized
	case c.Sealed:
		return View{}, apierror.SealedByCommand()
	}
	keys, err := g.node.Keyring()
	if err != nil {
		return View{}, err
	}
	return View{Store: store, Keys: keys, Cluster: c, gate: g}, nil
}

// Unsealed reports whether this node is initialized and has the keys needed to authorize calls.
func (g *Gate) Unsealed() bool {
	_, err := g.localView()
	return err == nil
}

// now returns the cluster time that the next log entry will have, in Unix milliseconds. It is never
// earlier than the store's time.
func (g *Gate) now(store *fsm.Store) int64 { return max(store.Time(), g.clock().UnixMilli()) }

// ClusterTime returns the cluster time in Unix milliseconds.
func (g *Gate) ClusterTime() int64 { return g.now(g.node.Store()) }

// MAC computes the MAC of a stored record that grants access.
func (v View) MAC(record fsm.MACed) ([]byte, error) {
	return v.Keys.MAC(v.Cluster.MACGeneration, record.MACDomain(), record.MACBody())
}

// VerifyMAC verifies the MAC of a stored record that grants access. A wrong MAC means that the
// record was tampered with outside the cluster. That is a security incident, so VerifyMAC logs the
// object's name, and notes the finding in the node's health report.
func (v View) VerifyMAC(record fsm.MACed, mac []byte, object string) error {
	err := v.Keys.VerifyMAC(v.Cluster.MACGeneration, record.MACDomain(), record.MACBody(), mac)
	if errors.Is(err, keyring.ErrMAC) {
		v.gate.node.ReportForged()
		v.gate.log.Error("a stored record was changed outside the cluster and is not honored", "object", object)
	}
	return err
}

// Generation returns the newest generation (version number) of the key with the given purpose.
func (v View) Generation(purpose string) uint32 { return max(1, v.Store.KeyGeneration(purpose)) }
