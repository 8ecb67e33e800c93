package mask

import (
	"cmp"
	"io"
	"maps"
	"slices"
	"sync"
)

// maxReplaced limits the bytes of the replaced values that a Set keeps. Their patterns take several
// hundred times as much memory, and a Writer can replace a value any number of times.
const maxReplaced = 256 << 10

// Set holds the values to hide. It can change while its Maskers are in use: a value is hidden in all
// that they are given after Put has returned. The zero value is empty. It may be used by several
// goroutines.
type Set struct {
	mu       sync.Mutex
	current  map[string][]string // by source
	lastPut  map[string]int      // the value of puts when each value was last put
	puts     int
	patterns *patterns // nil if they must be built again
}

// Put replaces the current values of a source, such as a variable, and returns those that the Set did
// not have. Replaced values stay hidden, because a program may still print them, until newer
// replaced values exceed 256 KiB.
func (s *Set) Put(source string, values ...[]byte) (added [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		s.current, s.lastPut = map[string][]string{}, map[string]int{}
	}
	s.current[source] = nil
	for _, b := range values {
		v := string(b)
		if _, known := s.lastPut[v]; !known {
			added, s.patterns = append(added, b), nil
		}
		s.puts++
		s.current[source], s.lastPut[v] = append(s.current[source], v), s.puts
	}
	if len(added) > 0 {
		s.dropReplaced()
	}
	return added
}

// Remove stops hiding a replaced value that is no longer a secret.
func (s *Set) Remove(value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.lastPut, string(value))
	s.patterns = nil
}

// dropReplaced drops the oldest replaced values until the others fit into maxReplaced.
func (s *Set) dropReplaced() {
	replaced := maps.Clone(s.lastPut)
	for _, values := range s.current {
		for _, v := range values {
			delete(replaced, v)
		}
	}
	newestFirst := func(a, b string) int { return cmp.Compare(replaced[b], replaced[a]) }
	size := 0
	for _, v := range slices.SortedFunc(maps.Keys(replaced), newestFirst) {
		if size += len(v); size > maxReplaced {
			delete(s.lastPut, v)
		}
	}
}

// latest returns the patterns of the values. It builds them only when there is output to mask, so
// that many calls of Put cost one build.
func (s *Set) latest() *patterns {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.patterns == nil {
		var values [][]byte
		for v := range s.lastPut {
			values = append(values, []byte(v))
		}
		s.patterns = newPatterns(values...)
	}
	return s.patterns
}

// Masker creates a Masker that writes to w.
func (s *Set) Masker(w io.Writer) *Masker { return &Masker{p: s.latest(), set: s, w: w} }

// use switches to other patterns, and keeps the partial matches of the values that both have.
func (m *Masker) use(p *patterns) {
	old := m.p
	same := make([]int32, len(old.nodes)) // the node of p with the same text, or 0
	for at := range old.nodes {           // a node comes before its children
		for n := old.nodes[at].child; n != 0 && (at == 0 || same[at] != 0); n = old.nodes[n].sibling {
			same[n] = p.step(same[at], old.nodes[n].b)
		}
	}
	for m.at != 0 && same[m.at] == 0 {
		m.at = old.nodes[m.at].fail
	}
	m.p, m.at = p, same[m.at]
	for _, list := range []*[]candidate{&m.running, &m.waiting} {
		for i := range *list {
			(*list)[i].at = same[(*list)[i].at]
		}
		*list = slices.DeleteFunc(*list, func(t candidate) bool { return t.at == 0 })
	}
}
