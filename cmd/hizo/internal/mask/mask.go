// Package mask hides known values in a stream.
//
// A Masker searches for all values at once with the Aho-Corasick algorithm. It replaces every byte
// that is part of a match, so overlapping values are hidden completely. A value may be split across
// writes. Bytes that could start a value are therefore buffered, without a timeout, until later
// bytes confirm or rule out the match. A second search finds values that are wrapped over lines
// or interrupted by color codes, and long parts of tokens.
package mask

import (
	"hash/maphash"
	"io"
	"slices"
	"sync"

	"github.com/hizo/hizo/api/name/spelling"
)

// Replacement is written in place of a masked value, or of several adjacent values.
const Replacement = "****"

// The `piece` constant is the maximum length of a search pattern, in bytes, and so also limits how
// much output is buffered. Longer values are split into several patterns.
const piece = 4 << 10

// maxPending is the most output, in bytes, that is buffered for an interrupted value.
const maxPending = 256 << 10

// patterns are the byte strings to hide.
type patterns struct {
	nodes []node
	root  [256]int32

	windows map[uint64]struct{} // hashes of the parts of tokens; see addWindows
	seed    maphash.Seed
}

// node is a node of the trie of patterns. Its children form a linked list, because most nodes have
// only one child.
type node struct {
	child, sibling int32 // node indexes; 0 means none, because the root (node 0) is never a child
	fail           int32
	depth          int32
	match          int32 // length of the longest pattern that ends at this node, or 0
	b              byte
}

// newPatterns builds the patterns that mask the given values. Besides the exact value, they match
// its individual lines, its form with CRLF line endings, and its base64, URL, hexadecimal, JSON and
// Go encodings. The same applies to its Parts.
func newPatterns(values ...[]byte) *patterns {
	p := &patterns{nodes: make([]node, 1), windows: map[uint64]struct{}{}, seed: maphash.MakeSeed()}
	for _, v := range values {
		if len(v) == 0 {
			continue
		}
		p.addValue(v)
		for _, part := range Parts(v) {
			p.addValue(part)
			clear(part)
		}
	}
	p.link()
	return p
}

func (p *patterns) addValue(v []byte) {
	p.add(v)
	p.addWindows(v)
	for _, d := range spelling.Of(v) {
		if len(d) >= spelling.MinLen {
			p.add(d)
		}
		clear(d)
	}
}

func (p *patterns) add(pattern []byte) {
	if len(pattern) > piece {
		// Split the pattern into pieces of nearly equal length. Fixed-size pieces could leave a
		// very short last piece, which would also match ordinary text.
		n := (len(pattern) + piece - 1) / piece
		for part := range slices.Chunk(pattern, (len(pattern)+n-1)/n) {
			p.add(part)
		}
		return
	}
	at := int32(0)
	for _, b := range pattern {
		next := p.step(at, b)
		if next == 0 {
			next = int32(len(p.nodes))
			p.nodes = append(p.nodes, node{sibling: p.nodes[at].child, depth: p.nodes[at].depth + 1, b: b})
			p.nodes[at].child = next
			if at == 0 {
				p.root[b] = next
			}
		}
		at = next
	}
	p.nodes[at].match = int32(len(pattern))
}

// step returns the child of a node for a byte, or 0 if there is none.
func (p *patterns) step(at int32, b byte) int32 {
	if at == 0 {
		return p.root[b]
	}
	for n := p.nodes[at].child; n != 0; n = p.nodes[n].sibling {
		if p.nodes[n].b == b {
			return n
		}
	}
	return 0
}

// next returns the node that the search moves to after reading byte b. The node represents the
// longest pattern prefix that the input currently ends with.
func (p *patterns) next(at int32, b byte) int32 {
	for {
		if n := p.step(at, b); n != 0 || at == 0 {
			return n
		}
		at = p.nodes[at].fail
	}
}

// link computes the Aho-Corasick failure link of each node, in breadth-first order.
func (p *patterns) link() {
	queue := []int32{0}
	for i := 0; i < len(queue); i++ {
		at := queue[i]
		for n := p.nodes[at].child; n != 0; n = p.nodes[n].sibling {
			if at != 0 {
				p.nodes[n].fail = p.next(p.nodes[at].fail, p.nodes[n].b)
			}
			p.nodes[n].match = max(p.nodes[n].match, p.nodes[p.nodes[n].fail].match)
			queue = append(queue, n)
		}
	}
}

// Masker is an io.WriteCloser that writes to another writer with all patterns replaced. It may be
// used by several goroutines.
type Masker struct {
	set *Set // supplies newer patterns
	w   io.Writer

	mu      sync.Mutex
	p       *patterns
	at      int32
	pending []byte // buffered bytes that may be the start of a pattern
	marks   []mark // one for each pending byte
	written int64  // position of the first pending byte in the stream
	open    bool   // whether the output currently ends with a Replacement
	out     []byte
	brokenSearch
}

// mark says how a pending byte is written.
type mark byte

const (
	visible mark = iota
	hidden
	control // part of an escape sequence
)

// Write masks b and writes the result. It holds back trailing bytes that could be the start of a
// secret value.
func (m *Masker) Write(b []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p := m.set.latest(); p != m.p {
		m.use(p)
	}
	for _, c := range b {
		m.at = m.p.next(m.at, c)
		m.pending = append(m.pending, c)
		if pos := m.written + int64(len(m.marks)); m.escape.skip(c) {
			m.marks = append(m.marks, control)
		} else {
			m.marks = append(m.marks, visible)
			m.searchWrapped(c, pos)
			m.searchWindows(c, pos)
		}
		// Mark the bytes of the pattern that ends here as hidden. None of them has been written
		// yet, because bytes stay buffered as long as they match the start of a pattern.
		for i := len(m.marks) - int(m.p.nodes[m.at].match); i < len(m.marks); i++ {
			m.marks[i] = hidden
		}
	}
	return len(b), m.releaseDecided(0)
}

// releaseBelow writes the bytes that are buffered only for interrupted matches of fewer than `least`
// bytes.
func (m *Masker) releaseBelow(least int32) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.releaseDecided(least)
}

func (m *Masker) releaseDecided(least int32) error {
	m.release(min(len(m.pending)-int(m.p.nodes[m.at].depth), int(m.undecided(least)-m.written)))
	return m.flush()
}

// Close flushes the buffered bytes. Bytes that match only the beginning of a secret value are
// written unmasked. Close does not close the underlying writer.
func (m *Masker) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.release(len(m.pending))
	m.at, m.brokenSearch = 0, brokenSearch{}
	return m.flush()
}

// release moves the first n pending bytes to the output.
func (m *Masker) release(n int) {
	if n <= 0 {
		return
	}
	for i, c := range m.pending[:n] {
		switch {
		case m.marks[i] == control:
			m.out = append(m.out, c)
		case m.marks[i] == visible:
			m.out = append(m.out, c)
			m.open = false
		case !m.open:
			m.out = append(m.out, Replacement...)
			m.open = true
		}
	}
	rest := copy(m.pending, m.pending[n:])
	copy(m.marks, m.marks[n:])
	m.written += int64(n)
	clear(m.pending[rest:])
	m.pending, m.marks = m.pending[:rest], m.marks[:rest]
}

func (m *Masker) flush() error {
	if len(m.out) == 0 {
		return nil
	}
	_, err := m.w.Write(m.out)
	m.out = m.out[:0]
	return err
}
