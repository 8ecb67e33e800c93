package fsm

import "github.com/cockroachdb/pebble/v2"

// Kinds is the table of commands, for tests outside this package.
func Kinds() []Kind { return kinds }

// VersionFingerprint is what a version keeps of the request that stored it.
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
	t.tidyAudit()
	t.commit()
	return code
}

// Overwrite damages the state: it changes the value of a numbered key.
func (s *Store) Overwrite(prefix string, n uint64, change func([]byte)) error {
	l := logReader{db: pebbleOf(s.db)}
	return l.get(prefix, n, func(value []byte) error {
		value = append([]byte(nil), value...)
		change(value)
		return pebbleOf(s.db).Set(numberedKey(prefix, n), value, pebble.NoSync)
	})
}

// Flush writes the memtables to the disk.
func (s *Store) Flush() error { return pebbleOf(s.db).Flush() }

// Sublevels counts the sublevels of Pebble's level 0.
func (s *Store) Sublevels() int32 { return pebbleOf(s.db).Metrics().Levels[0].Sublevels }

// ReadPack returns a function that makes the filter of a pack, and the pack's principals, actions
// and resources.
func (s *Store) ReadPack(first uint64) (filter func() []byte, names [][][]byte) {
	p, err := (&logReader{db: pebbleOf(s.db)}).pack(first)
	if err != nil {
		panic(err)
	}
	for c := range columnRest {
		names = append(names, p.columns[c].texts)
	}
	return p.filter, names
}

// CacheBytes returns the size of the cache of decoded objects.
func (s *Store) CacheBytes() int { return s.cacheBytes() }

// WrittenBytes returns the bytes that flushes and compactions have written since Open.
func (s *Store) WrittenBytes() (n uint64) {
	m := s.pebbleMetrics()
	for i := range m.Levels {
		n += m.Levels[i].TableBytesFlushed + m.Levels[i].TableBytesCompacted
	}
	return n
}
