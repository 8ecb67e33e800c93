package mask

import (
	"bytes"
	"hash/maphash"
	"slices"
)

// This file finds values that the output interrupts. Positions count bytes from the start of the
// stream.
//
// Terminal escape sequences are skipped. A value may also stop at any punctuation or white space
// and continue at the start of any word of the next line. That covers indentation, borders, line
// prefixes and the other columns of a table.

const (
	// window is the length, in bytes, from which a part of a token is masked on its own.
	window = 16
	// maxWindowed is the length, in bytes, of the longest value whose parts are masked on their own.
	maxWindowed = 64 << 10
	// maxGap is the maximum distance, in bytes, between two pieces of a wrapped value. It also
	// limits the length of an escape sequence.
	maxGap = 4 << 10
	// maxCandidates limits the partial matches that are followed at a time, and so the work per byte.
	maxCandidates = 128
	// minAcrossWords is the length, in bytes, that a value needs to be found with other words between
	// its pieces. Shorter values would match by chance.
	minAcrossWords = 8
)

// span is a range of positions that holds a piece of a value.
type span struct {
	from, to int64
	before   *span // the piece on the previous line, or nil
}

// candidate is a partial match.
type candidate struct {
	span
	at          int32 // node of the trie
	nextLine    bool  // whether a line has ended since the last piece
	acrossWords bool  // whether there were other words between two pieces
}

// brokenSearch is the state of the search for interrupted values.
type brokenSearch struct {
	escape   escapeParser
	running  []candidate // matches that include the last visible byte
	waiting  []candidate // matches that may continue on the next line
	inWord   bool        // whether the last visible byte was a letter or digit
	lastWord int64       // position of the last visible letter or digit

	run      int // number of consecutive token characters that the visible text ends with
	recent   [window]byte
	recentAt [window]int64 // ring buffer with the positions of the bytes in recent
}

func isAlphanumeric(c byte) bool { return 'a' <= c|0x20 && c|0x20 <= 'z' || '0' <= c && c <= '9' }

func inToken(c byte) bool { return isAlphanumeric(c) || c == '+' || c == '/' || c == '-' || c == '_' }

// addWindows records the hash of every window of token characters in a value. It skips paths, URLs
// and JSON, because most of their text is not secret.
func (p *patterns) addWindows(v []byte) {
	if len(v) > maxWindowed || v[0] == '/' || bytes.Contains(v, []byte("://")) || isJSON(v) {
		return
	}
	run := 0
	for i, c := range v {
		if run++; !inToken(c) {
			run = 0
		} else if run >= window {
			p.windows[maphash.Bytes(p.seed, v[i+1-window:i+1])] = struct{}{}
		}
	}
}

// searchWindows hides the last window of the visible text if it is part of a value.
func (m *Masker) searchWindows(c byte, pos int64) {
	if !inToken(c) || len(m.p.windows) == 0 {
		m.run = 0
		return
	}
	copy(m.recent[:], m.recent[1:])
	m.recent[window-1], m.recentAt[m.run%window] = c, pos
	if m.run++; m.run < window {
		return
	}
	if _, ok := m.p.windows[maphash.Bytes(m.p.seed, m.recent[:])]; ok {
		m.hide(&span{from: m.recentAt[m.run%window], to: pos + 1})
	}
}

// searchWrapped advances all candidates by the visible byte c, and hides those that are complete.
func (m *Masker) searchWrapped(c byte, pos int64) {
	alphanumeric := isAlphanumeric(c)
	kept := m.running[:0]
	for _, t := range m.running {
		if !alphanumeric && m.p.nodes[t.at].child != 0 {
			m.suspend(t)
		}
		if t.at = m.p.step(t.at, c); t.at != 0 {
			t.to = pos + 1
			kept = append(kept, t)
		}
	}
	m.running = kept
	if c == '\n' {
		m.waiting = slices.DeleteFunc(m.waiting, func(t candidate) bool { return t.nextLine || pos-t.to > maxGap })
		for i := range m.waiting {
			m.waiting[i].nextLine = true
		}
	} else if !m.inWord && c != ' ' {
		m.resume(c, pos)
	}
	if at := m.p.root[c]; at != 0 && len(m.running) < maxCandidates {
		m.running = append(m.running, candidate{span: span{from: pos, to: pos + 1}, at: at})
	}
	for i := range m.running {
		t := &m.running[i]
		if n := &m.p.nodes[t.at]; n.match == n.depth && (!t.acrossWords || n.depth >= minAcrossWords) {
			m.hide(&t.span)
		}
	}
	if m.inWord = alphanumeric; alphanumeric {
		m.lastWord = pos
	}
}

// suspend lets a candidate wait for the next line. It replaces an equal match on the same line.
func (m *Masker) suspend(t candidate) {
	if i := slices.IndexFunc(m.waiting, func(w candidate) bool { return w.at == t.at && !w.nextLine }); i >= 0 {
		m.waiting[i] = t
		return
	}
	if len(m.waiting) == maxCandidates {
		m.waiting = slices.Delete(m.waiting, 0, 1)
	}
	m.waiting = append(m.waiting, t)
}

// resume looks for partial matches that a line break interrupted, and continues those whose next
// byte is c. pos is the offset of c in the output.
func (m *Masker) resume(c byte, pos int64) {
	for _, t := range m.waiting {
		if !t.nextLine || pos-t.to > maxGap || len(m.running) >= maxCandidates {
			continue
		}
		at := m.p.step(t.at, c)
		// Word wrapping drops the spaces at which it breaks a line.
		for space := m.p.step(t.at, ' '); at == 0 && space != 0; space = m.p.step(space, ' ') {
			at = m.p.step(space, c)
		}
		if at != 0 {
			before := t.span
			m.running = append(m.running, candidate{
				span: span{pos, pos + 1, &before}, at: at, acrossWords: t.acrossWords || m.lastWord >= t.to,
			})
		}
	}
}

// hide masks the visible bytes of a piece and of the pieces before it, unless they have been
// written already.
func (m *Masker) hide(s *span) {
	for ; s != nil; s = s.before {
		for i := max(s.from, m.written) - m.written; i < s.to-m.written; i++ {
			if m.marks[i] == visible {
				m.marks[i] = hidden
			}
		}
	}
}

// undecided returns the position of the first pending byte that may belong to an interrupted value.
// It considers only candidates that have matched at least `least` bytes, and windows only if least
// is 0.
func (m *Masker) undecided(least int32) int64 {
	end := m.written + int64(len(m.pending))
	first := end
	if least == 0 && m.run > 0 {
		first = m.recentAt[max(m.run-window+1, 0)%window]
	}
	for _, list := range [][]candidate{m.running, m.waiting} {
		for i := range list {
			if t := &list[i]; m.p.nodes[t.at].depth >= least && end-t.to <= maxGap {
				for s := &t.span; s != nil && s.to > m.written; s = s.before {
					from := max(s.from, m.written)
					if slices.Contains(m.marks[from-m.written:s.to-m.written], visible) {
						first = min(first, from)
					}
				}
			}
		}
	}
	return max(first, end-maxPending)
}

// escapeParser recognizes the escape sequences of terminals (ECMA-48, sections 5.3 to 5.6).
type escapeParser struct {
	state  byte // 0 outside of a sequence; otherwise ESC, '[' (CSI) or ']' (OSC)
	length int
}

const esc = 0x1b

// skip reads the next byte, and reports whether it is part of an escape sequence.
func (e *escapeParser) skip(c byte) bool {
	e.length++
	switch {
	case c == esc:
		e.state, e.length = esc, 0
	case e.state == 0:
		return false
	case c == '\n' || e.length > maxGap: // the sequence is malformed
		e.state = 0
		return false
	case e.state == esc && (c == '[' || c == ']'):
		e.state = c
	case e.state == esc && c >= '0', e.state == '[' && c >= '@', e.state == ']' && c == '\a':
		e.state = 0
	}
	return true
}
