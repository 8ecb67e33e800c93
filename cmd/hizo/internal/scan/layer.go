package scan

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"slices"
	"sync"
)

const (
	chunkSize = 64 << 10 // the size of a read, which stays in the processor's cache for all passes
	maxPeek   = 256 << 10
	// history is how far a layer can go back after a false start. It exceeds a stored deflate block.
	history    = 128 << 10
	bufferSize = 1 << 20
)

var buffers = sync.Pool{New: func() any { return new([]byte) }}

// layer is a stream of bytes: the file, an archive member or the output of a decoder. Each byte is
// searched once, as it enters the buffer. Decoders for inner layers read from that buffer, so
// nothing is written to disk, and memory does not depend on the size of the stream.
type layer struct {
	*job
	inside []string
	name   string // of the file or the archive member
	src    io.Reader
	random *io.SectionReader // the same bytes as src, or nil
	err    error             // why src ended

	buf  []byte
	base int64 // the offset of buf[0]
	pos  int   // the next byte of buf to read

	delegated    bool // An inner layer searches the bytes that enter the buffer.
	binary, hdf5 bool
	pdf          bool
	lines        int // newlines before the unsearched bytes
	hits         []hit
	hitCounts    map[kind]int
	spans        []span
	found        map[kind]bool // in this layer or an inner one
}

type hit struct {
	*pattern
	offset int64
	line   int
}

// span is a range of a layer in which an inner layer had matches.
type span struct {
	start, end int64
	found      map[kind]bool
}

func (j *job) newLayer(inside []string, src io.Reader, random *io.SectionReader) *layer {
	return &layer{job: j, inside: inside, src: src, random: random, hitCounts: map[kind]int{}, found: map[kind]bool{}}
}

// inner returns a layer for data that was decoded from l.
func (l *layer) inner(name string, src io.Reader, random *io.SectionReader) *layer {
	inner := l.newLayer(l.path(name), src, random)
	inner.name = name
	return inner
}

func (l *layer) path(name string) []string { return append(slices.Clip(l.inside), l.Redact(name)) }

func (l *layer) offset() int64 { return l.base + int64(l.pos) }

// section returns random access to the next size bytes, or nil.
func (l *layer) section(size int64) *io.SectionReader {
	if l.random == nil || size > l.random.Size()-l.offset() {
		return nil
	}
	return io.NewSectionReader(l.random, l.offset(), size)
}

// search searches the layer to its end, and returns the error of its source.
func (l *layer) search() error {
	if len(l.inside) > maxDepth {
		return errLimit
	}
	buf := buffers.Get().(*[]byte)
	defer buffers.Put(buf)
	*buf = slices.Grow((*buf)[:0], bufferSize+l.matcher.longest)
	l.buf = *buf
	l.decode()
	l.drain()
	l.report()
	if errors.Is(l.err, io.EOF) {
		return nil
	}
	return l.err
}

// searchInner searches a layer that is decoded from the bytes of l from start to the offset that l
// has reached by then.
func (l *layer) searchInner(inner *layer, start int64) error {
	if err := l.spend(attemptCost); err != nil {
		return err
	}
	err := inner.search()
	l.cover(start, l.offset(), inner.found)
	return err
}

// searchMember is searchInner for an archive member that is stored as it is. Its bytes are searched
// only once, by the inner layer.
func (l *layer) searchMember(inner *layer) error {
	searched := l.base + int64(len(l.buf))
	l.delegated, l.binary = true, true
	err := l.searchInner(inner, l.offset())
	l.delegated = false
	l.searchChunk(int(max(searched, l.offset()) - l.base))
	return err
}

// cover notes what inner layers found in a range, so that report does not repeat it.
func (l *layer) cover(start, end int64, found map[kind]bool) {
	keep := false
	for k := range found {
		l.found[k] = true
		keep = keep || l.hitCounts[k] > 0 || l.hitCounts[kind{k.value, true}] > 0
	}
	if keep && len(l.spans) < maxReports*maxReports {
		l.spans = append(l.spans, span{start, end, found})
	}
}

// fill reads and searches the next chunk. It returns false at the end of the source.
func (l *layer) fill() bool {
	if l.err == nil {
		l.err = l.ctx.Err()
	}
	if l.err != nil {
		return false
	}
	if cap(l.buf)-len(l.buf) < chunkSize {
		drop := max(min(l.pos-history, len(l.buf)-l.matcher.longest), 0)
		l.buf = l.buf[:copy(l.buf, l.buf[drop:])]
		l.base, l.pos = l.base+int64(drop), l.pos-drop
	}
	seen := len(l.buf)
	for end := seen + chunkSize; len(l.buf) < end && l.err == nil; {
		var n int
		n, l.err = l.src.Read(l.buf[len(l.buf):end])
		l.buf = l.buf[:len(l.buf)+n]
	}
	if n := int64(len(l.buf) - seen); len(l.inside) > 0 {
		l.err = cmp.Or(l.err, l.spend(n))
	} else if l.progress != nil {
		l.progress(n)
	}
	if !l.delegated {
		l.searchChunk(seen)
	}
	return len(l.buf) > seen
}

// searchChunk searches the bytes that follow l.buf[:seen].
func (l *layer) searchChunk(seen int) {
	if seen == len(l.buf) {
		return
	}
	if l.base == 0 && seen == 0 {
		l.binary = l.binary || bytes.IndexByte(l.buf, 0) >= 0
		l.hdf5 = isHDF5(l.buf)
	}
	if l.hdf5 {
		l.checkHDF5Filters(l.buf[max(seen-maxMarker, 0):])
	}
	// lineAt moves a cursor through the buffer. Matches arrive nearly in order.
	cursor := seen
	lineAt := func(i int) int {
		if l.binary {
			return 0
		}
		if i < cursor {
			l.lines -= bytes.Count(l.buf[i:cursor], []byte("\n"))
		} else {
			l.lines += bytes.Count(l.buf[cursor:i], []byte("\n"))
		}
		cursor = i
		return l.lines + 1
	}
	l.matcher.find(l.buf, seen, func(p *pattern, start int) {
		// One occurrence matches several patterns, which report merges.
		if k := (kind{p.value, p.partial}); l.hitCounts[k] < 4*maxReports {
			l.hitCounts[k]++
			l.hits = append(l.hits, hit{p, l.base + int64(start), lineAt(start)})
		}
	})
	lineAt(len(l.buf))
}

// peek returns the buffered bytes: at least n <= maxPeek of them, unless the source ends first.
func (l *layer) peek(n int) []byte {
	for len(l.buf)-l.pos < n {
		if !l.fill() {
			break
		}
	}
	return l.buf[l.pos:]
}

func (l *layer) startsWith(prefix string) bool { return hasPrefix(l.peek(len(prefix)), prefix) }

func hasPrefix(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && string(b[:len(prefix)]) == prefix
}

func (l *layer) Read(p []byte) (int, error) {
	b := l.peek(1)
	if len(b) == 0 {
		return 0, l.err
	}
	n := copy(p, b)
	l.pos += n
	return n, nil
}

// ReadByte keeps the decoders of the standard library from reading past the end of their stream.
func (l *layer) ReadByte() (byte, error) {
	if l.pos == len(l.buf) && !l.fill() {
		return 0, l.err
	}
	l.pos++
	return l.buf[l.pos-1], nil
}

// rewind goes back to an offset, or as near to it as the buffer allows.
func (l *layer) rewind(offset int64) {
	pos := int(min(max(offset-l.base, 0), int64(len(l.buf))))
	l.budget -= int64(max(l.pos-pos, 0))
	l.pos = pos
}

func (l *layer) drain() {
	for l.pos = len(l.buf); l.fill(); {
		l.pos = len(l.buf)
	}
}

// report turns the hits into matches, one for each occurrence.
func (l *layer) report() {
	// Whole values come first, so that they win against their fragments.
	slices.SortStableFunc(l.hits, func(a, b hit) int {
		if a.partial != b.partial {
			if a.partial {
				return 1
			}
			return -1
		}
		return cmp.Or(cmp.Compare(a.offset, b.offset), cmp.Compare(len(b.bytes), len(a.bytes)))
	})
	type extent struct{ start, end int64 }
	taken := map[int][]extent{}
	var matches []Match
	for _, h := range l.hits {
		k, end := kind{h.value, h.partial}, h.offset+int64(len(h.bytes))
		if slices.ContainsFunc(l.spans, func(s span) bool {
			return h.offset >= s.start && h.offset < s.end && (s.found[k] || s.found[kind{h.value, false}])
		}) || slices.ContainsFunc(taken[h.value], func(e extent) bool { return h.offset < e.end && end > e.start }) {
			continue
		}
		if h.partial { // The other fragments of this occurrence follow.
			end = max(end, h.offset+2*int64(h.valueLen))
		}
		taken[h.value] = append(taken[h.value], extent{h.offset, end})
		l.found[k] = true
		if l.counts[k]++; l.counts[k] <= maxReports {
			matches = append(matches, Match{
				Value: h.value, Inside: l.inside, Offset: h.offset, Line: h.line, Encoding: h.encoding, Partial: h.partial,
			})
		}
	}
	slices.SortStableFunc(matches, func(a, b Match) int { return cmp.Compare(a.Offset, b.Offset) })
	l.result.Matches = append(l.result.Matches, matches...)
}
