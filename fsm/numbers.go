package fsm

// Numbers holds the storage metrics of this node.
type Numbers struct {
	DiskBytes     uint64 // with files that are about to be removed
	MemtableBytes uint64
	CacheBytes    int // used by decoded objects
	Compactions   int64
	WrittenBytes  uint64 // by flushes and compactions since the start
}

// Numbers returns the current storage metrics.
func (s *Store) Numbers() Numbers {
	s.mu.RLock()
	cache := s.cache.size()
	s.mu.RUnlock()
	db := s.acquire()
	if db == nil {
		return Numbers{}
	}
	defer db.release()
	m := pebbleOf(db).Metrics()
	n := Numbers{DiskBytes: m.DiskSpaceUsage(), MemtableBytes: m.MemTable.Size, CacheBytes: cache, Compactions: m.Compact.Count}
	for i := range m.Levels {
		n.WrittenBytes += m.Levels[i].TableBytesFlushed + m.Levels[i].TableBytesCompacted
	}
	return n
}
