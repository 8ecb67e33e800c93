package scan

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"io"
	"maps"
	"strings"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/snappy"
	"github.com/parquet-go/parquet-go/encoding/thrift"
	"github.com/parquet-go/parquet-go/format"
	"github.com/pierrec/lz4/v4"
)

const (
	parquetMagic = "PAR1"
	// maxBufferedParquet limits a Parquet file inside a stream. Its footer is needed first, and
	// decoded data is never written to disk.
	maxBufferedParquet = 64 << 20
)

// readParquet searches the pages of all string and binary columns. It does not assemble rows, so it
// also finds values that no row uses, such as a dictionary entry.
func readParquet(l *layer) error {
	file := l.random
	if file == nil {
		b, err := io.ReadAll(io.LimitReader(l, min(maxBufferedParquet, maxHeld-l.held)))
		if err != nil {
			return err
		}
		if len(l.peek(1)) > 0 {
			return errLimit
		}
		l.held += int64(len(b))
		defer func() { l.held -= int64(len(b)) }()
		file = io.NewSectionReader(bytes.NewReader(b), 0, int64(len(b)))
	}
	var end [8]byte
	if _, err := file.ReadAt(end[:], max(file.Size()-8, 0)); err != nil {
		return errDamaged
	}
	size := int64(binary.LittleEndian.Uint32(end[:]))
	if !hasPrefix(end[4:], parquetMagic) || size > file.Size()-12 {
		return errDamaged
	}
	l.drain()

	// The field IDs are those of parquet.thrift.
	footer := newThriftReader(io.NewSectionReader(file, file.Size()-8-size, size))
	hasRowGroups := false
	footer.fields(func(id int16) bool { // FileMetaData
		hasRowGroups = hasRowGroups || id == 4
		return id == 4 && footer.list(func() {
			footer.fields(func(id int16) bool { // RowGroup
				return id == 1 && footer.list(func() {
					c := readColumnChunk(footer)
					if footer.err == nil {
						footer.err = l.spend(attemptCost)
					}
					if footer.err == nil {
						c.search(l, file)
					}
				})
			})
		})
	})
	if footer.err == nil && !hasRowGroups {
		return errDamaged
	}
	return footer.err
}

type columnChunk struct {
	name                       string
	valueType, codec           int64
	size, data, dictionary     int64
	hasMeta, remote, encrypted bool
}

func readColumnChunk(t *thriftReader) (c columnChunk) {
	t.fields(func(id int16) bool { // ColumnChunk
		c.remote = c.remote || id == 1 && t.text() != ""
		c.encrypted = c.encrypted || id == 8
		if id != 3 {
			return id == 1
		}
		c.hasMeta = true
		numbers := map[int16]*int64{1: &c.valueType, 4: &c.codec, 7: &c.size, 9: &c.data, 11: &c.dictionary}
		return t.fields(func(id int16) bool { // ColumnMetaData
			if id == 3 {
				return t.list(func() {
					if part := t.text(); len(c.name) < maxThriftText {
						c.name = strings.TrimPrefix(c.name+"."+part, ".")
					}
				})
			}
			return t.number(numbers[id])
		})
	})
	return c
}

func (c columnChunk) search(l *layer, file *io.SectionReader) {
	name := "column " + c.name
	if c.dictionary > 0 && (c.dictionary < c.data || c.data == 0) {
		c.data = c.dictionary
	}
	switch {
	case c.encrypted:
		l.unread(l.path(name), "Parquet", errEncrypted)
	case c.remote: // A summary file describes the chunks of other files.
	case !c.hasMeta || c.data < 0 || c.size < 0 || c.size > file.Size()-c.data:
		l.unread(l.path(name), "Parquet", errDamaged)
	case c.valueType == int64(format.ByteArray) || c.valueType == int64(format.FixedLenByteArray):
		found := map[kind]bool{}
		pages := newThriftReader(io.NewSectionReader(file, c.data, c.size))
		for pages.more() {
			what, err := c.searchPage(l, pages, func(r io.Reader) error {
				page := l.inner(name, r, nil)
				page.binary = true
				defer maps.Copy(found, page.found)
				return page.search()
			})
			if err != nil {
				l.unread(l.path(name), what, err)
			}
		}
		l.cover(c.data, c.data+c.size, found)
	}
}

// searchPage passes the next page to search. With an error, it returns the name of the format.
func (c columnChunk) searchPage(l *layer, t *thriftReader, search func(io.Reader) error) (string, error) {
	var rawSize, size, encoding, definitionLen, repetitionLen int64
	codec := format.CompressionCodec(c.codec)
	t.fields(func(id int16) bool { // PageHeader
		switch id {
		case 2:
			return t.number(&rawSize)
		case 3:
			return t.number(&size)
		case 5: // DataPageHeader
			return t.fields(func(id int16) bool { return id == 2 && t.number(&encoding) })
		case 8: // DataPageHeaderV2
			numbers := map[int16]*int64{4: &encoding, 5: &definitionLen, 6: &repetitionLen}
			return t.fields(func(id int16) bool {
				if id == 7 && t.fieldType == thrift.FALSE {
					codec = format.Uncompressed
				}
				return t.number(numbers[id])
			})
		}
		return false
	})
	// In version 2, the levels come first, and are not compressed.
	levels := definitionLen + repetitionLen
	if min(definitionLen, repetitionLen, levels) < 0 || levels > min(size, rawSize) || size > 1<<31 {
		t.fail(errDamaged)
	}
	if t.err == nil {
		t.fail(l.spend(attemptCost + size))
	}
	if t.discard(levels); t.err != nil {
		return "Parquet", t.err
	}
	page := &io.LimitedReader{R: t.buffer, N: size - levels}
	what, err := "Parquet", error(nil)
	switch e := format.Encoding(encoding); e {
	//nolint:staticcheck // files still use the deprecated encoding
	case format.PlainDictionary, format.RLEDictionary: // only indexes into the dictionary page
	case format.Plain, format.DeltaLengthByteArray: // Each value is contiguous.
		if page.N > 0 {
			if err = decodePage(l, codec, page, rawSize-levels, search); err == errUnsupported {
				what += " with " + codec.String()
			}
		}
	default:
		what, err = "Parquet with "+e.String(), errUnsupported
	}
	t.discard(page.N)
	return what, cmp.Or(err, t.err)
}

func decodePage(l *layer, codec format.CompressionCodec, page *io.LimitedReader, rawSize int64, search func(io.Reader) error) error {
	switch codec {
	case format.Uncompressed:
		return search(page)
	case format.Zstd:
		return withZstd(page, search)
	case format.Brotli:
		return search(brotli.NewReader(page))
	case format.Gzip:
		r, err := gzip.NewReader(page)
		if err != nil {
			return err
		}
		return search(r)
	case format.Snappy, format.Lz4, format.Lz4Raw:
	default:
		return errUnsupported
	}
	// These codecs need the whole page in memory. Neither compresses more than 255 times.
	if rawSize > 256*page.N {
		return errDamaged
	}
	held := page.N + rawSize
	if err := l.hold(held); err != nil {
		return err
	}
	defer func() { l.held -= held }()
	if err := l.spend(rawSize); err != nil {
		return err
	}
	in, out := make([]byte, page.N), make([]byte, rawSize)
	if _, err := io.ReadFull(page, in); err != nil {
		return err
	}
	if !decodeBlock(codec, in, out) {
		return errDamaged
	}
	return search(bytes.NewReader(out))
}

// decodeBlock reports whether in decodes to exactly len(out) bytes.
func decodeBlock(codec format.CompressionCodec, in, out []byte) bool {
	if codec == format.Snappy {
		if n, err := snappy.DecodedLen(in); err != nil || n != len(out) {
			return false
		}
		_, err := snappy.Decode(out, in)
		return err == nil
	}
	if n, err := lz4.UncompressBlock(in, out); err == nil && n == len(out) {
		return true
	}
	// Hadoop puts the decoded and the encoded length before each block.
	for codec == format.Lz4 && len(in) >= 8 {
		size := int64(binary.BigEndian.Uint32(in[4:]))
		if in = in[8:]; size > int64(len(in)) {
			return false
		}
		n, err := lz4.UncompressBlock(in[:size], out)
		if err != nil {
			return false
		}
		in, out = in[size:], out[n:]
	}
	return len(in) == 0 && len(out) == 0
}

const (
	maxThriftDepth = 32
	maxThriftText  = 4096
)

// thriftReader walks Thrift's compact protocol in constant memory. The library's Unmarshal would
// hold the whole footer, whose size the file decides. After an error, all methods do nothing.
type thriftReader struct {
	buffer    *bufio.Reader
	r         thrift.Reader
	fieldType thrift.Type // of the current field or list element
	depth     int
	err       error
}

func newThriftReader(r io.Reader) *thriftReader {
	buffer := bufio.NewReader(r)
	return &thriftReader{buffer: buffer, r: new(thrift.CompactProtocol).NewReader(buffer), fieldType: thrift.STRUCT}
}

func (t *thriftReader) fail(err error) { t.err = cmp.Or(t.err, err) }

// more reports whether another struct follows.
func (t *thriftReader) more() bool {
	t.fieldType = thrift.STRUCT
	_, err := t.buffer.Peek(1)
	return t.err == nil && err == nil
}

// expect reports whether the current value has one of the types, and fails otherwise.
func (t *thriftReader) expect(first, last thrift.Type) bool {
	if t.fieldType < first || t.fieldType > last || t.depth > maxThriftDepth {
		t.fail(errDamaged)
	}
	return t.err == nil
}

func (t *thriftReader) discard(n int64) {
	if t.err == nil {
		_, err := io.CopyN(io.Discard, t.buffer, n)
		t.fail(err)
	}
}

// fields reads a struct. It skips each field for which read returns false. It returns true.
func (t *thriftReader) fields(read func(id int16) bool) bool {
	t.expect(thrift.STRUCT, thrift.STRUCT)
	t.depth++
	for id := int16(0); t.err == nil; {
		f, err := t.r.ReadField()
		if t.fail(err); err != nil || f.Type == thrift.STOP {
			break
		}
		if f.Delta {
			f.ID += id
		}
		id, t.fieldType = f.ID, f.Type
		// A Boolean field has its value in its type.
		if !read(id) && f.Type != thrift.TRUE && f.Type != thrift.FALSE {
			t.skip()
		}
	}
	t.depth--
	return true
}

// list calls read for each element. It returns true.
func (t *thriftReader) list(read func()) bool {
	if t.expect(thrift.LIST, thrift.SET) {
		list, err := t.r.ReadList()
		t.fail(err)
		t.depth++
		for i := int32(0); i < list.Size && t.err == nil; i++ {
			t.fieldType = list.Type
			read()
		}
		t.depth--
	}
	return true
}

// number reads an integer into n, unless n is nil. It reports whether n is not nil.
func (t *thriftReader) number(n *int64) bool {
	if n != nil && t.expect(thrift.I16, thrift.I64) {
		*n, t.err = t.r.ReadInt64()
	}
	return n != nil
}

// text reads a string. A long one is replaced, not cut, so that no part of a value escapes Redact.
func (t *thriftReader) text() string {
	if !t.expect(thrift.BINARY, thrift.BINARY) {
		return ""
	}
	n, err := t.r.ReadLength()
	t.fail(err)
	text := "..."
	if b, err := t.buffer.Peek(min(n, maxThriftText)); err == nil && len(b) == n {
		text = string(b)
	}
	t.discard(int64(n))
	return text
}

func (t *thriftReader) skip() {
	switch t.fieldType {
	case thrift.TRUE, thrift.FALSE, thrift.I8:
		t.discard(1)
	case thrift.I16, thrift.I32, thrift.I64:
		t.number(new(int64))
	case thrift.DOUBLE:
		t.discard(8)
	case thrift.BINARY:
		t.text()
	case thrift.LIST, thrift.SET:
		t.list(t.skip)
	case thrift.STRUCT:
		t.fields(func(int16) bool { return false })
	default: // parquet.thrift has no maps and no UUIDs.
		t.fail(errDamaged)
	}
}
