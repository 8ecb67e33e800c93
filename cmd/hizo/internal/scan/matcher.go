package scan

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"slices"
	"unicode/utf8"
)

// maxAnchorDistance is how far before the end of its pattern an anchor may start.
const maxAnchorDistance = 256

// matcher finds many patterns at once, in one pass for each kind of pattern that it has: long or
// short, and ASCII or not. Model weights rarely look like ASCII, which saves most lookups.
type matcher struct {
	tables  []table
	longest int
}

// table files each pattern under 8 of its bytes, the anchor. The anchor starts a window of
// stride+runLen-1 bytes. Wherever that window lies in the input, one of its runs of runLen bytes
// starts at a multiple of stride, so only those offsets are looked up.
type table struct {
	stride, runLen int
	absent         uint64 // bits that no run has
	runs, anchors  filter
	byAnchor       map[uint64][]*pattern
}

// filter is a Bloom filter that sets two bits of one word for each key.
type filter []uint64

// newFilter has 16 to 32 bits for each key. A larger filter would be slower, because it would not stay
// in the processor's cache.
func newFilter(keys int) filter { return make(filter, 1<<bits.Len(uint(keys/4+256))) }

func (f filter) locate(key uint64) (index int, set uint64) {
	high, low := bits.Mul64(key, 0x9e3779b97f4a7c15)
	h := high ^ low
	return int(h>>12) & (len(f) - 1), 1<<(h&63) | 1<<(h>>6&63)
}

func (f filter) add(key uint64) {
	i, set := f.locate(key)
	f[i] |= set
}

func (f filter) has(key uint64) bool {
	i, set := f.locate(key)
	return f[i]&set == set
}

func newMatcher(patterns []pattern) matcher {
	const highBits = 0x8080808080808080
	m := matcher{tables: []table{
		{stride: 8, runLen: 8, absent: highBits}, {stride: 8, runLen: 8},
		{stride: 4, runLen: 5, absent: highBits}, {stride: 4, runLen: 5},
	}}
	members := make([][]*pattern, len(m.tables))
	for i, p := range patterns {
		m.longest = max(m.longest, len(p.bytes))
		ascii := !slices.ContainsFunc(p.bytes, func(c byte) bool { return c >= utf8.RuneSelf })
		t := slices.IndexFunc(m.tables, func(t table) bool { return len(p.bytes) >= t.window() && (ascii || t.absent == 0) })
		members[t] = append(members[t], &patterns[i])
	}
	for i := range m.tables {
		m.tables[i].build(members[i])
	}
	return m
}

func (t *table) window() int { return t.stride + t.runLen - 1 }

func (t *table) runMask() uint64 { return 1<<(8*t.runLen) - 1 }

func (t *table) build(patterns []*pattern) {
	t.runs, t.anchors = newFilter(len(patterns)*t.stride), newFilter(4*len(patterns))
	t.byAnchor = make(map[uint64][]*pattern, len(patterns))
	for _, p := range patterns {
		// Prefer an anchor that other patterns do not share, and that is not a run of padding.
		best, last := 0, len(p.bytes)-t.window()
		for at := last; at >= max(len(p.bytes)-maxAnchorDistance, 0) && best < 6; at-- {
			score := distinctBytes(p.bytes[at:at+8]) - len(t.byAnchor[binary.LittleEndian.Uint64(p.bytes[at:])])
			if score > best || at == last {
				best, p.anchor = score, at
			}
		}
		anchor := binary.LittleEndian.Uint64(p.bytes[p.anchor:])
		t.byAnchor[anchor] = append(t.byAnchor[anchor], p)
		t.anchors.add(anchor)
		for i := range t.stride {
			var run [8]byte
			copy(run[:t.runLen], p.bytes[p.anchor+i:])
			t.runs.add(binary.LittleEndian.Uint64(run[:]))
		}
	}
}

// find calls found for each occurrence of a pattern in b that ends after the first seen bytes.
func (m *matcher) find(b []byte, seen int, found func(p *pattern, start int)) {
	for i := range m.tables {
		m.tables[i].find(b, seen, found)
	}
}

func (t *table) find(b []byte, seen int, found func(p *pattern, start int)) {
	if len(t.byAnchor) == 0 {
		return
	}
	for i := max(seen-maxAnchorDistance, 0); i < len(b); i += t.stride {
		i = t.skip(b, i)
		for at := max(i-t.stride+1, 0); at <= i && at+8 <= len(b); at++ {
			anchor := binary.LittleEndian.Uint64(b[at:])
			if !t.anchors.has(anchor) {
				continue
			}
			for _, p := range t.byAnchor[anchor] {
				if start := at - p.anchor; start >= 0 && start+len(p.bytes) > seen && bytes.HasPrefix(b[start:], p.bytes) {
					found(p, start)
				}
			}
		}
	}
}

// skip advances i in strides until a run starts there, or fewer than 8 bytes are left.
func (t *table) skip(b []byte, i int) int {
	runs, stride, mask := t.runs, t.stride, t.runMask()
	absent := t.absent & mask
	for ; i+8 <= len(b); i += stride {
		if x := binary.LittleEndian.Uint64(b[i : i+8 : i+8]); x&absent == 0 && runs.has(x&mask) {
			break
		}
	}
	return i
}
