package scan

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"path"
	"slices"
	"strings"

	"github.com/andybalholm/brotli"

	"github.com/hizo/hizo/crypto/lazyregexp"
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
	return append(embeddedMagics(), []magic{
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
		// The rest of the signature, and a version.
		{"\x89LZO\x00", "lzop", func(l *layer) bool {
			b := l.peek(13)
			return len(b) >= 13 && hasPrefix(b[5:], "\r\n\x1a\n") && b[9] == 0x10 && b[11] >= 0x10 && b[11] <= 0x20
		}, nil},
		// The type and the length of the first chunk.
		{"\xff\x06\x00\x00sNaPpY", "Snappy", func(l *layer) bool {
			b := l.peek(14)
			return len(b) >= 14 && b[10] <= 1 && b[11]|b[12]|b[13] != 0 && b[13] <= 1
		}, nil},
	}...)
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
	if format := encryptedByHead(head); format != "" {
		l.unread(l.inside, format, errEncrypted)
	}
	if format := unsupportedByName(l.name, head); format != "" {
		l.unread(l.inside, format, errUnsupported)
	}
	l.pdf = hasPrefix(head, "%PDF-")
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
	case path.Ext(l.name) == ".br" && !isText(head): // Brotli has no signature.
		if err := l.searchStream("Brotli", 0, brotli.NewReader(l)); err != nil {
			l.unread(l.inside, "Brotli", err)
			l.rewind(0)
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

var zarrCodec = lazyregexp.New(`"(?:id|name)":\s*"(?:numcodecs\.)?(blosc2?|lz4|lzma|shuffle)"`)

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
		{0, "MATLAB 5.0 MAT-file", "MATLAB"}, // Arrays of strings are stored column by column.
		{0, "MATLAB 7.3 MAT-file", "MATLAB"},
		{0, "PACK\x00\x00\x00\x02", "git packfile"}, // Deltas can cut a value.
		{0, "# v2 git bundle\n", "git bundle"},
		{0, "# v3 git bundle\n", "git bundle"},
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

// unsupportedByName is unsupportedByHead for formats without a signature, as Hadoop writes them.
func unsupportedByName(name string, b []byte) string {
	switch ext := path.Ext(name); {
	case len(b) < minLen || unsupportedByHead(b) != "":
	case ext == ".snappy" && !hasPrefix(b, parquetMagic):
		return "Snappy"
	case ext == ".lz4" && !hasPrefix(b, lz4Magic):
		return "LZ4 without frames"
	case ext == ".lzo_deflate":
		return "LZO"
	case ext == ".deflate" && b[0] != 0x78:
		return "raw deflate"
	case (ext == ".gpg" || ext == ".pgp") && hasPrefix(b, "\xa3\x01"):
		return "compressed OpenPGP"
	}
	return ""
}

// encryptedByHead names the format of an encrypted file, given its start.
func encryptedByHead(b []byte) string {
	for _, f := range []struct{ prefix, format string }{
		{"age-encryption.org/v1\n", "age"},
		{"-----BEGIN AGE ENCRYPTED FILE-----", "age"},
		{"-----BEGIN PGP MESSAGE-----", "OpenPGP"},
		{"Salted__", "OpenSSL"},
		{"U2FsdGVkX1", "OpenSSL"},
		{"$ANSIBLE_VAULT;", "Ansible Vault"},
		{"\x00GITCRYPT\x00", "git-crypt"},
	} {
		if hasPrefix(b, f.prefix) {
			return f.format
		}
	}
	if isOpenPGPMessage(b) {
		return "OpenPGP"
	}
	return ""
}

// isOpenPGPMessage reports whether b starts with an encrypted session key, followed by another one or
// by encrypted data (RFC 9580, sections 4.2, 5.1 and 5.3).
func isOpenPGPMessage(b []byte) bool {
	const sessionKeys, data = "\x84\x85\x8c\xc1\xc3", "\xc9\xd2\xd4"
	if len(b) < 16 || strings.IndexByte(sessionKeys, b[0]) < 0 {
		return false
	}
	header, size := 2, int(b[1])
	if b[0] == 0x85 {
		header, size = 3, size<<8|int(b[2])
	} else if b[0] >= 0xc0 && size >= 192 {
		header, size = 3, (size-192)<<8+int(b[2])+192
	}
	// Public keys have version 3 and an algorithm after the key ID, or version 6 and the length of a
	// fingerprint. Passphrases have a cipher and a kind of key derivation, or version 6 and a length.
	body := b[header:]
	valid := body[0] == 3 && body[9] > 0 && body[9] <= 36 || body[0] == 6 && (body[1] == 21 || body[1] == 33)
	if b[0] == 0x8c || b[0] == 0xc3 {
		valid = (body[0] == 4 || body[0] == 5) && body[1] <= 13 && body[2] <= 4 || body[0] == 6 && body[2] <= 13 && body[3] <= 3
	}
	return valid && size < len(body) && strings.IndexByte(sessionKeys+data, body[size]) >= 0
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
