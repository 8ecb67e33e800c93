package fsm

import (
	"bytes"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
)

// Kinds returns the table of commands, for tests outside this package.
func Kinds() []Kind { return kinds }

// VersionFingerprint returns the request fingerprint stored with a secret version.
func (s *Store) VersionFingerprint(vault, path string, number uint32) []byte {
	v, _ := read[storedVersion](s, objVersion(vault, path, number))
	return v.Fingerprint
}

// Prune applies an entry that only prunes the audit log.
func (s *Store) Prune(index, below uint64) Code {
	s.applying.Lock()
	defer s.applying.Unlock()
	t := newTx(s, index, s.position.Term)
	code := t.pruneAudit(below)
	t.accept()
	t.maintainAuditLog()
	t.commit()
	return code
}

// Overwrite corrupts the state for a test. It applies `change` to the value stored under
// db.NumberedKey(prefix, n).
func (s *Store) Overwrite(prefix string, n uint64, change func([]byte)) error {
	key := db.NumberedKey(prefix, n)
	value, closer, err := db.Pebble(s.db).Get(key)
	if err != nil {
		return err
	}
	defer closer.Close()
	value = bytes.Clone(value)
	change(value)
	return db.Pebble(s.db).Set(key, value, pebble.NoSync)
}

// Flush writes the memtables to the disk.
func (s *Store) Flush() error { return db.Pebble(s.db).Flush() }

// Sublevels counts the sublevels of Pebble's level 0.
func (s *Store) Sublevels() int32 { return db.Pebble(s.db).Metrics().Levels[0].Sublevels }

// CacheBytes returns the size of the cache of decoded objects.
func (s *Store) CacheBytes() int { return s.cache.Size() }

// WrittenBytes returns the bytes that flushes and compactions have written since Open.
func (s *Store) WrittenBytes() (n uint64) {
	m := pebbleMetrics(s)
	for i := range m.Levels {
		n += m.Levels[i].TableBytesFlushed + m.Levels[i].TableBytesCompacted
	}
	return n
}
