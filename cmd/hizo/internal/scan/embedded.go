package scan

import (
	"bytes"
	"compress/zlib"
	"encoding/ascii85"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"io"
)

// embeddedMagics recognizes compressed data that is encoded as text. The spellings of a value cannot
// match there.
func embeddedMagics() []magic {
	inPDF := func(l *layer) bool { return l.pdf }
	// The opcode BINUNICODE and a length precede the bytes, which are written as Latin-1 text.
	inPickle := func(l *layer) bool {
		return l.pos >= 5 && l.buf[l.pos-5] == 'X' && binary.LittleEndian.Uint32(l.buf[l.pos-4:]) < 1<<30
	}
	all := []magic{
		{"/ASCII85Decode", "ASCII85", inPDF, readASCII85},
		{"/LZWDecode", "PDF with LZW", inPDF, nil},
		{"/Encrypt ", "PDF", inPDF, func(*layer, string) error { return errEncrypted }},
		{"H4sI", "base64", func(l *layer) bool {
			b := peekBase64(l)
			return b != nil && plausibleGzipHeader(b)
		}, readBase64},
	}
	for _, prefix := range []string{"\x1f\u008b\x08", "x\u009c", "x\u00da", "(\u00b5/\u00fd"} { // gzip, zlib, zstd
		all = append(all, magic{prefix, "compressed bytes in pickle protocol 2", inPickle, nil})
	}
	// ZIP, zstd, LZ4, bzip2, xz, 7z, Parquet and PNG.
	for _, prefix := range []string{"UEsDB", "KLUv/", "BCJNG", "QlpoOTFB", "/Td6WFoA", "N3q8rycc", "UEFSMRU", "iVBORw0K"} {
		all = append(all, magic{prefix, "base64", func(l *layer) bool { return peekBase64(l) != nil }, readBase64})
	}
	for _, prefix := range []string{"eJw", "eJx", "eJy", "eJz", "eNo", "eNp", "eNq", "eNr"} {
		all = append(all, magic{prefix, "zlib", func(l *layer) bool { return peekBase64(l) != nil }, readBase64Zlib})
	}
	return all
}

func isBase64(c byte) bool {
	return c|0x20 >= 'a' && c|0x20 <= 'z' || c >= '0' && c <= '9' || c == '+' || c == '/' || c == '-' || c == '_'
}

// base64Text returns the next characters of base64 in l, in the standard alphabet. It skips line
// breaks with the indentation after them, also if they have JSON's escapes.
func base64Text(l *layer) io.Reader {
	indented := false
	return readerFunc(func(p []byte) (n int, _ error) {
		for ; n < len(p); l.pos++ {
			switch b := l.peek(2); {
			case len(b) == 0:
				return n, io.EOF
			case isBase64(b[0]):
				if p[n] = b[0]; b[0] == '-' {
					p[n] = '+'
				} else if b[0] == '_' {
					p[n] = '/'
				}
				n, indented = n+1, false
			case hasPrefix(b, `\n`), hasPrefix(b, `\r`):
				l.pos, indented = l.pos+1, true
			case b[0] == '\n', b[0] == '\r':
				indented = true
			case hasPrefix(b, `\/`), b[0] == ' ' && indented:
			default:
				return n, io.EOF
			}
		}
		return n, nil
	})
}

// peekBase64 decodes the start of the base64 at the layer's offset. It returns nil if that is too
// short for a compressed value.
func peekBase64(l *layer) []byte {
	var text [32]byte
	b := l.peek(4 * len(text))
	view := layer{buf: b[:min(len(b), 4*len(text))], err: io.EOF}
	if _, err := io.ReadFull(base64Text(&view), text[:]); err != nil {
		return nil
	}
	b, _ = base64.StdEncoding.AppendDecode(nil, text[:]) // all characters are valid
	return b
}

func decodeBase64(l *layer) io.Reader {
	text, buf, decoded := base64Text(l), make([]byte, 1024), bytes.NewBuffer(nil)
	return readerFunc(func(p []byte) (int, error) {
		if decoded.Len() == 0 {
			// Words on the next line can follow the data, so a stray last character is no error.
			n, _ := io.ReadFull(text, buf)
			if n%4 == 1 {
				n--
			}
			b, _ := base64.RawStdEncoding.AppendDecode(decoded.AvailableBuffer(), buf[:n])
			decoded.Write(b)
		}
		return decoded.Read(p)
	})
}

func readBase64(l *layer, format string) error {
	return l.searchStream(format, l.offset(), decodeBase64(l))
}

// readBase64Zlib is not readBase64, because three characters occur by chance (see isFalseStart).
func readBase64Zlib(l *layer, format string) error {
	start := l.offset()
	r, err := zlib.NewReader(decodeBase64(l))
	if err == nil {
		err = l.searchStream("base64 of "+format, start, r)
	}
	if err == nil { // The decoders have read ahead, perhaps into the next stream.
		l.rewind(max(l.offset()-16<<10, start+1))
	}
	return err
}

// readASCII85 reads the stream that follows a PDF dictionary with this filter (ISO 32000, 7.4.3).
func readASCII85(l *layer, format string) error {
	b := l.peek(4096)
	i := bytes.Index(b[:min(len(b), 4096)], []byte("stream"))
	if i < 0 {
		return errUnsupported
	}
	l.pos += i + len("stream")
	return l.searchStream(format, l.offset(), ascii85.NewDecoder(readerFunc(func(p []byte) (int, error) {
		b := l.peek(1)
		b, _, end := bytes.Cut(b[:min(len(b), len(p))], []byte("~"))
		if end && len(b) == 0 {
			return 0, io.EOF
		}
		n, err := l.Read(p[:len(b)])
		if errors.Is(err, io.EOF) {
			err = errDamaged
		}
		return n, err
	})))
}
