package gate

import (
	"errors"
	"log/slog"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// View is the state and the keys of an unsealed node.
type View struct {
	Store   *fsm.Store
	Keys    *keyring.Keyring
	Cluster fsm.Cluster
	log     *slog.Logger
}

// leaderView returns an error unless this node is the leader, is unsealed, and has applied all
// entries of earlier terms. A deposed leader may still get a view, but its proposals fail.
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
		return View{}, err // tells clients more than "no leader"
	}
	return View{}, &cluster.NotLeaderError{Leader: leader} // may name this node, whose term is about to begin
}

// localView returns the view of any unsealed node. A follower's state may be stale, so a decision
// based on it is valid only if the leader commits its audit record, or if it concerns events from
// the same state.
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
	return View{Store: store, Keys: keys, Cluster: c, log: g.log}, nil
}

// Unsealed reports whether this node has a state and the keys to decide on it.
func (g *Gate) Unsealed() bool {
	_, err := g.localView()
	return err == nil
}

// now is cluster time as the next entry will have it, in Unix milliseconds. It is never before the
// time of the state.
func (g *Gate) now(store *fsm.Store) int64 { return max(store.Time(), g.clock().UnixMilli()) }

// ClusterTime is cluster time in Unix milliseconds.
func (g *Gate) ClusterTime() int64 { return g.now(g.node.Store()) }

// MAC makes the MAC of a record that grants something.
func (v View) MAC(record fsm.MACed) ([]byte, error) {
	return v.Keys.MAC(v.Cluster.MACGeneration, record.MACDomain(), record.MACBody())
}

// VerifyMAC checks the MAC of a record that grants something. A record with a wrong MAC was changed
// outside the cluster. That is an incident, so the log names the object.
func (v View) VerifyMAC(record fsm.MACed, mac []byte, object string) error {
	err := v.Keys.VerifyMAC(v.Cluster.MACGeneration, record.MACDomain(), record.MACBody(), mac)
	if errors.Is(err, keyring.ErrMAC) {
		v.log.Error("a stored record was changed outside the cluster and is not honored", "object", object)
	}
	return err
}

// Generation is the newest generation of the key for a purpose.
func (v View) Generation(purpose string) uint32 { return max(1, v.Store.KeyGeneration(purpose)) }
