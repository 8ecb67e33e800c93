package logstore

import (
	"slices"
	"sort"

	"github.com/hashicorp/raft"
)

// entryOverhead is about how many bytes bbolt and msgpack add to an entry.
const entryOverhead = 64

func sizeOf(e *raft.Log) int64 {
	return int64(len(e.Data)+len(e.Extensions)) + entryOverhead
}

// sizeIndex tracks the Raft index and the size of every entry in the log. It uses 16 bytes of
// memory per entry. The Raft indexes may have gaps.
type sizeIndex struct {
	list   []sizeEntry // entries sorted by log index
	origin int64       // cumulative size in bytes before the first entry of the list; see sizeEntry.end
}

type sizeEntry struct {
	index uint64
	end   int64 // cumulative size up to and including this entry
}

func (m *sizeIndex) push(index uint64, size int64) {
	m.dropFrom(index)
	m.list = append(m.list, sizeEntry{index: index, end: m.end() + size})
}

func (m *sizeIndex) end() int64 {
	if len(m.list) == 0 {
		return m.origin
	}
	return m.list[len(m.list)-1].end
}

// at returns the position in m.list of the first entry with the given log index or a higher index.
func (m *sizeIndex) at(index uint64) int {
	return sort.Search(len(m.list), func(i int) bool { return m.list[i].index >= index })
}

// before returns the cumulative size in bytes of the entries before position i in m.list, including
// m.origin.
func (m *sizeIndex) before(i int) int64 {
	if i == 0 {
		return m.origin
	}
	return m.list[i-1].end
}

func (m *sizeIndex) dropFrom(index uint64) { m.list = m.list[:m.at(index)] }

// drop removes the entries with indexes in [from, to].
func (m *sizeIndex) drop(from, to uint64) {
	i, j := m.at(from), m.at(to+1)
	gone := m.before(j) - m.before(i)
	if i == 0 { // dropping a prefix is the common case, so avoid copying the remaining entries
		m.origin += gone
		m.list = m.list[j:]
		return
	}
	for k := j; k < len(m.list); k++ {
		m.list[k].end -= gone
	}
	m.list = slices.Delete(m.list, i, j)
}

// chunk selects the first n entries whose indexes are in [min, max], and returns the first and the
// last index among them. It returns false if the range has no entries.
func (m *sizeIndex) chunk(min, max uint64, n int) (from, to uint64, ok bool) {
	i, j := m.at(min), m.at(max+1)
	if i >= j {
		return 0, 0, false
	}
	if j-i > n {
		j = i + n
	}
	return m.list[i].index, m.list[j-1].index, true
}

// Bytes returns about how many bytes the log holds.
func (s *Store) Bytes() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sizeIndex.end() - s.sizeIndex.origin
}

// BytesAfter returns the approximate size in bytes of the entries after index, for example after
// the newest snapshot.
func (s *Store) BytesAfter(index uint64) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sizeIndex.end() - s.sizeIndex.before(s.sizeIndex.at(index+1))
}

// EntriesWithin returns how many of the newest entries fit into limit bytes. The result is at least
// 1. If Raft's TrailingLogs is set to the result, Raft keeps about limit bytes of the log after a
// snapshot.
func (s *Store) EntriesWithin(limit int64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := &s.sizeIndex
	if len(m.list) == 0 {
		return 1
	}
	first := sort.Search(len(m.list), func(i int) bool { return m.end()-m.before(i) <= limit })
	if first == len(m.list) {
		return 1
	}
	return m.list[len(m.list)-1].index - m.list[first].index + 1
}
