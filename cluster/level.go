package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm"
)

// Feature levels (fsm/level.go) let two builds coexist during a rolling upgrade. Each node
// announces the highest level that its build supports. The leader raises the cluster's level once
// every member supports the new level, and never lowers it.
//
// A record is proposed only if the cluster's level allows it, so every node can decode every
// record. A build that is too old for the cluster's level cannot start, join, or apply the record
// that raised the level.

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

// checkLevel rejects a record that needs a higher feature level than the cluster has. It reads the
// level from this node's state. A stale value is safe, because the level only ever increases.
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

// runLevelTask raises the cluster's feature level when every member supports a higher level. That
// includes members that are down or awaiting approval, because they will also apply the log.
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
