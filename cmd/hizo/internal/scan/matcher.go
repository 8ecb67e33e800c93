package scan

import (
	"bytes"
	"encoding/binary"
)

const (
	filterBits = 22 // 512 KiB, which stays in the processor's cache
	// Wherever an anchor of 8 bytes lies, one of its four runs of 5 bytes starts at a multiple of 4.
	stride = 4
)

// matcher finds many patterns at once. It files each pattern under 8 of its bytes, the anchor. A
// bitmap of the anchors' 5-byte runs rejects most positions with one lookup for every 4 bytes.
type matcher struct {
	runs     [1 << filterBits / 8]byte
	anchors  [1 << filterBits / 8]byte
	byAnchor map[uint64][]*pattern
	longest  int
}

func hash(x uint64) uint64 { return x * 0x9e3779b97f4a7c15 >> (64 - filterBits) }

func (m *matcher) add(p *pattern) {
	// Prefer an anchor that other patterns do not share, and that is not a run of padding.
	best := 0
	for at := len(p.bytes) - 8; at >= 0 && at >= len(p.bytes)-256 && best < 6; at-- {
		score := distinctBytes(p.bytes[at:at+8]) - len(m.byAnchor[binary.LittleEndian.Uint64(p.bytes[at:])])
		if score > best || at == len(p.bytes)-8 {
			best, p.anchor = score, at
		}
	}
	anchor := binary.LittleEndian.Uint64(p.bytes[p.anchor:])
	m.byAnchor[anchor] = append(m.byAnchor[anchor], p)
	h := hash(anchor)
	m.anchors[h/8] |= 1 << (h % 8)
	for i := range stride {
		h := hash(anchor >> (8 * i) << 24)
		m.runs[h/8] |= 1 << (h % 8)
	}
	m.longest = max(m.longest, len(p.bytes))
}

// find calls found for each occurrence of a pattern in b that ends after the first seen bytes.
func (m *matcher) find(b []byte, seen int, found func(p *pattern, start int)) {
	// An anchor lies within the last 256 bytes of its pattern.
	for i := max(seen-256, 0); i < len(b); i += stride {
		i = m.skip(b, i)
		for at := max(i-stride+1, 0); at <= i && at+8 <= len(b); at++ {
			anchor := binary.LittleEndian.Uint64(b[at:])
			if h := hash(anchor); m.anchors[h/8]&(1<<(h%8)) == 0 {
				continue
			}
			for _, p := range m.byAnchor[anchor] {
				if start := at - p.anchor; start >= 0 && start+len(p.bytes) > seen && bytes.HasPrefix(b[start:], p.bytes) {
					found(p, start)
				}
			}
		}
	}
}

// skip advances i in strides until an anchor may cover it, or fewer than 8 bytes are left.
func (m *matcher) skip(b []byte, i int) int {
	for ; i+8 <= len(b); i += stride {
		if h := hash(binary.LittleEndian.Uint64(b[i:i+8]) << 24); m.runs[h/8]&(1<<(h%8)) != 0 {
			break
		}
	}
	return i
}
