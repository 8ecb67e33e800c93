package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm"
)

// Feature levels (fsm/level.go) let nodes of two builds work together while a cluster is upgraded node by node. Each node
// announces the highest level that its build knows, and the leader raises the cluster's level once every member has announced a
// higher one. No record of a higher level is proposed before that, so no node gets a record that it does not know. The level
// never falls: an older build refuses to start, to join, and to apply the raise.

// LevelError says that a command needs a feature level that the cluster is not at. Nothing was proposed.
type LevelError struct {
	Needs, Has uint32
	Behind     []string // members whose build does not know Needs, as far as they announced
}

func (e *LevelError) Error() string {
	who := "its level rises as soon as all members have announced it"
	if len(e.Behind) > 0 {
		who = "upgrade hizod on " + strings.Join(e.Behind, ", ")
	}
	return fmt.Sprintf("this needs feature level %d, and the cluster is at %d: %s", e.Needs, e.Has, who)
}

// checkLevel refuses records of a higher level than the cluster's. The level that this node has applied is at most the
// committed one, so no record gets through that a member's build does not know.
func (n *Node) checkLevel(cmd fsm.Command) error {
	needs, has := cmd.Since(), n.store.Level()
	if _, first := cmd.Body.(*fsm.Genesis); needs <= has || first {
		return nil
	}
	e := &LevelError{Needs: needs, Has: has}
	for _, m := range n.store.Members() {
		if m.Level < needs {
			e.Behind = append(e.Behind, m.ID)
		}
	}
	return e
}

// runLevelTask raises the cluster's level when every member knows a higher one. Members that are down or wait for approval count
// too, because they will apply the log.
func (n *Node) runLevelTask(ctx context.Context, t *Term) {
	n.replica.Reconcile(ctx, func() error {
		members := n.store.Members()
		if len(members) == 0 || n.keys.Sealed() {
			return nil
		}
		to := n.store.HighestLevel()
		var each []string
		for _, m := range members {
			to = min(to, m.Level)
			each = append(each, fmt.Sprintf("%s:%d", m.ID, m.Level))
		}
		if from := n.store.Level(); to > from {
			slices.Sort(each)
			_, err := t.Propose(ctx, &fsm.LevelRaise{Level: to}, fsm.Audit{
				Action: "level.raise", Resource: "cluster", Decision: fsm.Allowed,
				Detail: fmt.Sprintf("from=%d to=%d", from, to),
			})
			if err != nil {
				return fmt.Errorf("raise the feature level to %d: %w", to, err)
			}
			n.log.Info("the cluster's feature level was raised: older builds cannot join or start any more", "from", from, "to", to, "members", each)
		}
		return nil
	})
}
