package auditlog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/hizo/hizo/fsm/internal/format"
)

// Audit records are stored in fixed-size blocks. Each block is one complete subtree of the audit
// log's Merkle tree.
const (
	blockLevel = 8
	// BlockSize is the number of records in a block. It must not exceed 256, because a block uses
	// one-byte indexes to refer to its records' field values.
	BlockSize   = 1 << blockLevel
	blockFormat = 1
)

// Columns of a block, in the order in which the fields appear in an encoded audit record.
const (
	columnPrincipal = iota
	columnAction
	columnResource
	columnRest // all remaining fields, from Record.Version to Record.Parts
	columns
)

// block holds BlockSize audit records. It is stored as two database values, so that a search does
// not have to read the records' encrypted parts:
//
//	public:  format ‖ 4 × { byte length of texts ‖ texts ‖ 256 × one-byte index into texts } ‖ 256 × { index ‖ time }
//	private: 256 × text
//
// Numbers are unsigned varints. A record's Raft index and time are deltas from the previous record,
// modulo 2^64. "Texts" are the sorted, distinct values of a column. Each text is encoded as the
// length of the prefix that it shares with the previous text, the number of remaining bytes, and
// those bytes.
type block struct {
	first       uint64 // sequence number of the block's first record
	columns     [columns]column
	index, time [BlockSize]uint64
	private     [][]byte // encrypted parts of the records; nil until loaded
}

// column holds one field of all records in a block. Each distinct value is stored only once.
type column struct {
	texts [][]byte
	of    [BlockSize]byte // for each record, the index of its value in texts
}

func (c *column) text(row int) []byte { return c.texts[c.of[row]] }

// blockBuilder builds blocks, reusing its buffers.
type blockBuilder struct {
	recent [4 * BlockSize][]byte // ring buffer of the newest encoded records; avoids database reads
	since  uint64                // lowest sequence number that the ring buffer may hold
	last   block
	buffer []byte // scratch space for encoding a block
}

// maxReusedLeaf is the capacity, in bytes, above which a buffer in blockBuilder.recent is not
// reused.
const maxReusedLeaf = 1024

// encodeLeaf encodes r, which must be the newest record, and keeps the result in the ring buffer.
func (k *blockBuilder) encodeLeaf(r *Record) []byte {
	slot := &k.recent[r.Seq%uint64(len(k.recent))]
	if cap(*slot) > maxReusedLeaf {
		*slot = nil
	}
	*slot = r.appendLeaf((*slot)[:0])
	return *slot
}

// recentLeaves returns the encoded records of the block that starts at record number `first`. It
// returns nil if any of them is no longer in the ring buffer. The `size` argument is the number of
// records in the log.
func (k *blockBuilder) recentLeaves(first, size uint64) [][]byte {
	if first < k.since || size-first > uint64(len(k.recent)) {
		return nil
	}
	return k.recent[first%uint64(len(k.recent)):][:BlockSize]
}

// build creates a block from BlockSize encoded records (leaves). The block shares memory with the
// leaves, and is valid until the next call.
func (k *blockBuilder) build(first uint64, leaves [][]byte) (*block, error) {
	p := &k.last
	p.first, p.private = first, slices.Grow(p.private[:0], BlockSize)[:BlockSize]
	var values [columns][BlockSize][]byte
	for i, leaf := range leaves {
		d := leafReader{rest: leaf}
		version := d.readByte()
		p.private[i] = d.readBytes()
		seq := d.readUvarint()
		p.index[i], p.time[i] = d.readUvarint(), d.readUvarint()
		for c := range columnRest {
			values[c][i] = d.readBytes()
		}
		values[columnRest][i] = d.rest
		if d.failed || version != leafFormat || seq != first+uint64(i) {
			return nil, fmt.Errorf("audit record %d: %w", first+uint64(i), format.ErrMalformed)
		}
	}
	for c := range p.columns {
		p.columns[c].fill(&values[c])
	}
	return p, nil
}

func (c *column) fill(values *[BlockSize][]byte) {
	var rows [BlockSize]byte
	for i := range rows {
		rows[i] = byte(i)
	}
	slices.SortFunc(rows[:], func(a, b byte) int { return bytes.Compare(values[a], values[b]) })
	c.texts = c.texts[:0]
	for i, row := range rows {
		if i == 0 || !bytes.Equal(values[row], values[rows[i-1]]) {
			c.texts = append(c.texts, values[row])
		}
		c.of[row] = byte(len(c.texts) - 1)
	}
}

// appendPublic appends the block's encoding, without the records' encrypted parts, to b.
func (p *block) appendPublic(b []byte) []byte {
	b = append(b, blockFormat)
	for i := range p.columns {
		c := &p.columns[i]
		start := len(b)
		b = appendTexts(b, c.texts)
		b = slices.Insert(b, start, binary.AppendUvarint(nil, uint64(len(b)-start))...)
		b = append(b, c.of[:]...)
	}
	var index, time uint64
	for i := range BlockSize {
		b = binary.AppendUvarint(binary.AppendUvarint(b, p.index[i]-index), p.time[i]-time)
		index, time = p.index[i], p.time[i]
	}
	return b
}

// decodeBlock is the inverse of appendPublic. The block shares no memory with data.
func decodeBlock(first uint64, data []byte) (*block, error) {
	if err := format.Check("audit block", data, blockFormat); err != nil {
		return nil, err
	}
	p, d := &block{first: first}, leafReader{rest: data[1:]}
	for i := range p.columns {
		c := &p.columns[i]
		texts := d.readColumn(&c.of)
		c.texts = texts.readTexts()
		d.failed = d.failed || texts.failed || int(slices.Max(c.of[:])) >= len(c.texts)
	}
	var index, time uint64
	for i := range BlockSize {
		index, time = index+d.readUvarint(), time+d.readUvarint()
		p.index[i], p.time[i] = index, time
	}
	if d.failed || len(d.rest) != 0 {
		return nil, format.ErrMalformed
	}
	return p, nil
}

// readColumn reads one column of a block. It returns a reader for the column's list of distinct
// values. For each record i, it sets of[i] to the position of the record's value in that list.
func (d *leafReader) readColumn(of *[BlockSize]byte) leafReader {
	texts := d.readBytes()
	d.failed = d.failed || len(d.rest) < BlockSize
	d.rest = d.rest[copy(of[:], d.rest):]
	return leafReader{rest: texts, failed: d.failed}
}

// appendLeaf appends the record in the given row to b, encoded as by LeafBytes. The block's
// encrypted parts must have been loaded.
func (p *block) appendLeaf(b []byte, row int) []byte {
	t := appendPrefixed(append(b, leafFormat), p.private[row])
	t = binary.AppendUvarint(t, p.first+uint64(row))
	t = binary.AppendUvarint(t, p.index[row])
	t = binary.AppendUvarint(t, p.time[row])
	for c := range columnRest {
		t = appendPrefixed(t, p.columns[c].text(row))
	}
	return append(t, p.columns[columnRest].text(row)...)
}

// commonPrefixLen returns the length of the longest common prefix of a and b.
func commonPrefixLen(a, b []byte) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

func appendTexts(b []byte, texts [][]byte) []byte {
	var before []byte
	for _, text := range texts {
		shared := commonPrefixLen(before, text)
		b = appendPrefixed(binary.AppendUvarint(b, uint64(shared)), text[shared:])
		before = text
	}
	return b
}

// eachText decodes the output of appendTexts, which may hold at most BlockSize values. It calls
// `visit` for each value. The `text` slice is valid only until `visit` returns.
func (d *leafReader) eachText(visit func(i int, text []byte)) {
	text := make([]byte, 0, 128)
	for i := 0; len(d.rest) > 0; i++ {
		shared := d.readUvarint()
		if i == BlockSize || shared > uint64(len(text)) {
			d.failed = true
			return
		}
		text = append(text[:shared], d.readBytes()...)
		visit(i, text)
	}
}

// readTexts is the inverse of appendTexts.
func (d *leafReader) readTexts() [][]byte {
	count, total, ahead := 0, 0, *d
	ahead.eachText(func(_ int, text []byte) { count, total = count+1, total+len(text) })
	texts, free := make([][]byte, count), make([]byte, total)
	d.eachText(func(i int, text []byte) {
		n := copy(free, text)
		texts[i], free = free[:n:n], free[n:]
	})
	return texts
}
