package fsm

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// Feature levels let nodes of two builds work together during an upgrade. Commands, formats and
// rules that the old build does not support belong to a new level. A cluster runs at a level that
// every member's build supports. When all members have announced a higher level, the leader raises
// the cluster's level. Only then are the new commands proposed.
//
// Formats may change freely until a tagged release includes them. After a release, the first change
// that needs a new level must raise HighestLevel. Set Kind.Since for new commands. Check tx.level
// before applying a new rule or writing an object in a new format.

// HighestLevel is the highest feature level that this build supports.
const HighestLevel = 1

// ObjLevel is the database key of the cluster's feature level. The encoding of the stored value
// never changes, so that an old build can always detect an unsupported level and halt.
const ObjLevel = "level"

// LevelRaise raises the cluster's feature level. The result is CodeLevel if any member has not
// announced support for that level.
type LevelRaise struct{ Level uint32 }

// LevelError reports that the cluster is at a feature level that this build does not support. The
// node must stop, because it would apply commands of that level wrongly or not at all.
type LevelError struct{ Cluster, Build uint32 }

// Error reports the feature levels of the cluster and of this build.
func (e *LevelError) Error() string {
	return fmt.Sprintf("the cluster is at feature level %d, and this hizod knows levels up to %d. "+
		"Install the version of hizod that the other nodes run, and start it again. Nothing on this node was changed",
		e.Cluster, e.Build)
}

// level is the stored feature level. If it is absent or 0, the cluster is at level 1.
type level struct {
	Level   uint32
	Changed uint64
}

func (o *level) changed() uint64 { return o.Changed }

// Level returns the cluster's feature level, which every member's build supports.
func (s *Store) Level() uint32 {
	l, _ := read[level](s, ObjLevel)
	return max(l.Level, 1)
}

// HighestLevel returns the highest feature level that this node's build supports.
func (s *Store) HighestLevel() uint32 { return s.highestLevel }

// level returns the cluster's feature level at the time of the command being applied.
func (t *tx) level() uint32 { return max(valueOf[level](t, ObjLevel).Level, 1) }

// apply raises the cluster's feature level. It halts the node if this build does not support the
// new level, which can happen after a downgrade. The halt leaves the whole Raft entry unapplied, so
// the node can apply it after an upgrade.
func (b *LevelRaise) apply(t *tx) outcome {
	if have := find[level](t, ObjLevel); b.Level == 0 || have != nil && b.Level <= have.Level {
		return reject(CodeExists)
	}
	for _, m := range all[Member](t, ObjMember("")) {
		if !m.supportsLevel(b.Level) {
			return reject(CodeLevel)
		}
	}
	if b.Level > t.s.highestLevel {
		t.s.fatal(&LevelError{Cluster: b.Level, Build: t.s.highestLevel})
	}
	t.put(ObjLevel, &level{Level: b.Level, Changed: t.index})
	return done()
}

func (m *Member) supportsLevel(level uint32) bool { return max(m.Level, 1) >= level }

// checkLevel rejects a database whose feature level this build does not support. It runs before
// anything else is read from the database.
func checkLevel(s *Store, d *pebble.DB) error {
	o, _, err := loadObject(d, ObjLevel)
	if o == nil {
		return err
	}
	if have := o.(*level).Level; have > s.highestLevel {
		return &LevelError{Cluster: have, Build: s.highestLevel}
	}
	return nil
}
