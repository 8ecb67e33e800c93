package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm"
)

// Feature levels (fsm/level.go) let two builds coexist during a rolling upgrade. Each node
// announces the highest level that its build supports, and the leader raises the cluster's level
// once every member supports a higher one. Until then no record of the higher level is proposed, so
// no node receives a record that it cannot decode. The level never decreases: an older build
// refuses to start, to join, and to apply the raise.

// LevelError means that a command needs a higher feature level than the cluster's. Nothing was
// proposed.
type LevelError struct {
	Needs, Has uint32
	Behind     []string // members that have announced a level below Needs
}

func (e *LevelError) Error() string {
	who := "its level rises as soon as all members have announced it"
	if len(e.Behind) > 0 {
		who = "upgrade hizod on " + strings.Join(e.Behind, ", ")
	}
	return fmt.Sprintf("this needs feature level %d, and the cluster is at %d: %s", e.Needs, e.Has, who)
}

// checkLevel rejects a record above the cluster's feature level. The level applied on this node
// never exceeds the committed one, so every member supports the records that pass.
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

// runLevelTask raises the cluster's level when every member supports a higher one. That includes
// members that are down or awaiting approval, because they will apply the log too.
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
			n.log.Info("the cluster's feature level was raised: older builds cannot join or start any more", "from",
				from, "to", to, "members", each)
		}
		return nil
	})
}
