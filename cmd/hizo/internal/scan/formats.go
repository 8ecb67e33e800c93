package scan

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
)

// magic recognizes a format at any offset.
type magic struct {
	prefix, format string
	// plausible rejects a prefix that occurs by chance. nil accepts all.
	plausible func(*layer) bool
	// read consumes the data that starts at the layer's offset. nil means that the format is not supported.
	read func(l *layer, format string) error
}

// maxMarker is at least the length of each magic and each HDF5 marker.
const maxMarker = 32

func magics() []magic {
	return []magic{
		{gzipMagic, "gzip", plausibleGzip, readGzip},
		{"\x78\x01", "zlib", plausibleZlib, readZlib},
		{"\x78\x5e", "zlib", plausibleZlib, readZlib},
		{"\x78\x9c", "zlib", plausibleZlib, readZlib},
		{"\x78\xda", "zlib", plausibleZlib, readZlib},
		{zstdMagic, "zstd", plausibleZstd, readZstd},
		{lz4Magic, "LZ4", plausibleLZ4, readLZ4},
		{"BZh", "bzip2", plausibleBzip2, readBzip2},
		{zipMagic, "ZIP", plausibleZip, readZip},
		// The checksums tell these two from the constants of a program that reads them.
		{"\xfd7zXZ\x00", "xz", func(l *layer) bool { return hasCRC(l.peek(12), 8, 6, 8) }, nil},
		{"7z\xbc\xaf\x27\x1c", "7z", func(l *layer) bool { return hasCRC(l.peek(32), 8, 12, 32) }, nil},
		// The start of the file and of its first page. Without its end, the footer cannot be located.
		{parquetMagic + "\x15", "Parquet inside other data", func(l *layer) bool {
			b := l.peek(7)
			return l.offset() > 0 && len(b) >= 7 && b[5] <= 6 && b[6] == 0x15
		}, nil},
	}
}

// hasCRC reports whether b has the CRC-32 of b[start:end] at an offset.
func hasCRC(b []byte, at, start, end int) bool {
	return len(b) >= max(at+4, end) && binary.LittleEndian.Uint32(b[at:]) == crc32.ChecksumIEEE(b[start:end])
}

// decode searches the inner layers of l, and reports the formats that it cannot decode.
func (l *layer) decode() {
	head := l.peek(maxPeek)
	if format := unsupportedByHead(head); format != "" {
		l.unread(l.inside, format, errUnsupported)
	}
	var start [16]byte
	copy(start[:], head)
	switch {
	case hasPrefix(head, "PARE") && bytes.IndexByte(head, 0) >= 0:
		l.unread(l.inside, "Parquet", errEncrypted)
	case hasPrefix(head, parquetMagic):
		if err := readParquet(l); err != nil {
			l.unread(l.inside, "Parquet", err)
		}
	case isTar(head):
		if err := readTar(l); err != nil {
			l.unread(l.inside, "tar", err)
		}
	}
	l.decodeSmallWindowZlib()
	l.decodeStreams()
	l.drain()
	if format := unsupportedByTail(start[:], l.buf, l.offset()); format != "" {
		l.unread(l.inside, format, errUnsupported)
	}
}

// decodeSmallWindowZlib reads a zlib stream whose window is less than 32 KiB, at the start of l only.
// Text can start with such a header (RFC 1950, section 2.2), so an early error is not reported.
func (l *layer) decodeSmallWindowZlib() {
	b := l.peek(2)
	if l.offset() > 0 || len(b) < 2 || b[0]&0x0f != 8 || b[0] >= 0x78 || b[1]&0x20 != 0 ||
		binary.BigEndian.Uint16(b)%31 != 0 || !plausibleZlib(l) {
		return
	}
	if err := readZlib(l, "zlib"); err != nil {
		if l.offset() >= history || errors.Is(err, errLimit) {
			l.unread(l.inside, "zlib", err)
		}
		l.rewind(0)
	}
}

// decodeStreams tries each magic at each offset.
func (l *layer) decodeStreams() {
	for {
		b := l.peek(2)
		if len(b) < 2 {
			return
		}
		i := l.pairs.index(b)
		if l.pos += i; i == len(b)-1 {
			continue
		}
		start := l.offset()
		i = slices.IndexFunc(l.magics, func(m magic) bool { return l.startsWith(m.prefix) })
		if i < 0 {
			l.pos++
			continue
		}
		m := l.magics[i]
		if err := l.spend(attemptCost); err != nil {
			l.unread(l.inside, m.format, err)
			return
		}
		switch {
		case m.plausible != nil && !m.plausible(l):
		case m.read == nil:
			l.unread(l.inside, m.format, errUnsupported)
		default:
			err := m.read(l, m.format)
			if err == nil && l.offset() > start {
				continue
			}
			if !isFalseStart(m.format, start, l.offset(), err) {
				l.unread(l.inside, m.format, err)
			}
			if m.format == "ZIP" && l.offset() > start { // Its members must not be searched again.
				continue
			}
		}
		l.rewind(start + 1)
	}
}

// pairSet has flags for each pair of bytes, in little-endian order.
type pairSet [1 << 16]byte

const (
	startsMagic = 1 << iota
	nearMagic   // A magic may start at the pair's second byte, or one byte before the pair.
)

func (s *pairSet) add(prefix string) {
	s[int(prefix[0])|int(prefix[1])<<8] |= startsMagic
	if len(prefix) > 2 {
		s[int(prefix[1])|int(prefix[2])<<8] |= nearMagic
		return
	}
	for before := range 256 {
		s[before|int(prefix[0])<<8] |= nearMagic
	}
}

// index returns the index of the first pair in b that starts a magic, or len(b)-1.
func (s *pairSet) index(b []byte) int {
	for i := 0; ; {
		// The pairs at the even offsets rule out the odd ones too.
		from := i
		for ; i+8 <= len(b); i += 8 {
			x := binary.LittleEndian.Uint64(b[i : i+8 : i+8])
			if s[x&0xffff]|s[x>>16&0xffff]|s[x>>32&0xffff]|s[x>>48] != 0 {
				break
			}
		}
		end := i + 8
		for i = max(i-1, from); i < end; i++ {
			if i+1 == len(b) || s[binary.LittleEndian.Uint16(b[i:])]&startsMagic != 0 {
				return i
			}
		}
	}
}

var zarrCodec = lazyRegexp(`"(?:id|name)":\s*"(?:numcodecs\.)?(blosc2?|lz4|lzma|shuffle)"`)

// unsupportedByHead names the format of a stream that cannot be decoded, given its start.
func unsupportedByHead(b []byte) string {
	for _, f := range []struct {
		offset         int
		prefix, format string
	}{
		{0, "\xfd7zXZ\x00", "xz"},
		{0, "7z\xbc\xaf\x27\x1c", "7z"},
		{0, "Rar!\x1a\x07", "RAR"},
		{0, "LZIP\x01", "lzip"},
		{0, "\x89LZO\x00", "lzop"},
		{0, "\x1f\x9d\x90", "compress (.Z)"},
		{0, "\x02\x21\x4c\x18", "legacy LZ4"},
		{0, "\xff\x06\x00\x00sNaPpY", "Snappy"},
		{0, "\x82SNAPPY\x00", "Snappy"},
		{0, "hsqs", "SquashFS"},
		{0, "VTXF", "Vortex"},
		{2, "b2frame\x00", "Blosc"},
	} {
		if len(b) > f.offset && hasPrefix(b[f.offset:], f.prefix) {
			return f.format
		}
	}
	switch {
	case len(b) >= 20 && hasPrefix(b[8:], "DUCK") && b[19] == 0:
		return "DuckDB"
	// The default properties, a dictionary of whole 64 KiB, and an unknown or plausible size.
	case len(b) >= 14 && hasPrefix(b, "\x5d\x00\x00") && b[3]|b[4] != 0 && b[13] == 0 &&
		(hasPrefix(b[5:], "\xff\xff\xff\xff\xff\xff\xff\xff") || b[5]|b[6]|b[7] != 0 && hasPrefix(b[10:], "\x00\x00\x00") && b[4] < 8):
		return "lzma"
	case hasPrefix(b, "Obj\x01"):
		// The schema comes first, and may be longer than b.
		_, codec, ok := bytes.Cut(b, []byte("\x14avro.codec"))
		if ok && !hasPrefix(codec, "\x08null") || !ok && len(b) >= maxPeek {
			return "compressed Avro"
		}
	case hasPrefix(b, "{") && bytes.Contains(b, []byte(`"zarr_format":`)):
		if m := zarrCodec().FindSubmatch(b); m != nil {
			return "zarr with " + string(m[1])
		}
	}
	return ""
}

// unsupportedByTail is unsupportedByHead for formats that are recognized by their size or their end.
func unsupportedByTail(head, tail []byte, size int64) string {
	ends := func(s string) bool { return bytes.HasSuffix(tail, []byte(s)) }
	switch {
	// A Blosc chunk has a small version, and its own size at offset 12. Flag 2 means uncompressed.
	case size > 16 && head[0] >= 2 && head[0] <= 6 && head[1] <= 2 && head[2]&2 == 0 && head[3] > 0 &&
		int64(binary.LittleEndian.Uint32(head[12:])) == size:
		return "Blosc"
	case ends("\xf7\xcf\xf4\x85\xb7\x41\xe2\x88"):
		return "RocksDB table"
	// The index of a TensorFlow checkpoint is an uncompressed table whose first key is empty.
	case ends("\x57\xfb\x80\x8b\x24\x75\x47\xdb") && !hasPrefix(head, "\x00\x00"):
		return "LevelDB table"
	case ends("\x00LANC"):
		return "Lance"
	case hasPrefix(head, "ORC") && len(tail) > 4 && hasPrefix(tail[len(tail)-4:], "ORC"):
		// The postscript is a protobuf message: the footer's length, then the codec, 0 for none.
		script := tail[max(len(tail)-1-int(tail[len(tail)-1]), 0):]
		if _, n := binary.Uvarint(script[1:]); n <= 0 || !hasPrefix(script[1+n:], "\x10\x00") {
			return "compressed ORC"
		}
	}
	return ""
}

// isHDF5 reports whether b starts an HDF5 file, which may follow a user block.
func isHDF5(b []byte) bool {
	for at := 0; at < len(b); at = max(512, 2*at) {
		if hasPrefix(b[at:], "\x89HDF\r\n\x1a\n") {
			return true
		}
	}
	return false
}

// checkHDF5Filters looks for the filter pipeline messages of datasets that cannot be decoded.
func (l *layer) checkHDF5Filters(b []byte) {
	for _, f := range []struct{ marker, filter string }{
		{"\x01\x00shuffle\x00", "shuffle"},
		// Version 2 of the message has no names for built-in filters. It starts with its version and
		// the number of filters; the first filter has ID 2, is optional and has one parameter.
		{"\x02\x01\x02\x00\x01\x00\x01\x00", "shuffle"},
		{"\x02\x02\x02\x00\x01\x00\x01\x00", "shuffle"},
		{"\x02\x03\x02\x00\x01\x00\x01\x00", "shuffle"},
		{"\x03\x00lzf\x00", "lzf"},
		{"\x04\x00szip\x00", "szip"},
		{"\x00blosc\x00", "Blosc"},
		{"\x00blosc2\x00", "Blosc"},
		{"HDF5 lz4 filter", "LZ4"},
		{"bitshuffle; see", "bitshuffle"},
	} {
		if bytes.Contains(b, []byte(f.marker)) {
			l.unread(l.inside, "HDF5 with "+f.filter, errUnsupported)
		}
	}
}
