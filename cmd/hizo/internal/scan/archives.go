package scan

import (
	"archive/tar"
	"bytes"
	"compress/bzip2"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
)

func isTar(head []byte) bool {
	if len(head) < 512 || !hasPrefix(head[257:], "ustar") {
		return false
	}
	return head[262] == 0 || hasPrefix(head[262:], "  \x00")
}

func readTar(l *layer) error {
	r := tar.NewReader(l)
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
			return err
		}
		if h.Size == 0 {
			continue
		}
		random := l.section(h.Size)
		if h.Typeflag != tar.TypeReg {
			random = nil
		}
		for key := range h.PAXRecords {
			if strings.HasPrefix(key, "GNU.sparse.") {
				random = nil
			}
		}
		if err := l.searchMember(l.inner(h.Name, r, random)); err != nil {
			return err
		}
	}
}

// ZIP archives are read by their local headers (APPNOTE.TXT, section 4.3.7). Unlike archive/zip,
// which starts from the end, this works inside a stream, such as a checkpoint in model.tar.gz, and
// on truncated archives. It also reads each byte once, so members cannot overlap.
const (
	zipMagic      = "PK\x03\x04"
	zipDescriptor = "PK\x07\x08"
	zipDirectory  = "PK\x01\x02"
	zipHeaderLen  = 30
)

func plausibleZip(l *layer) bool {
	b := l.peek(zipHeaderLen + 4096)
	if len(b) < zipHeaderLen || l.offset() == 0 {
		return l.offset() == 0
	}
	name := b[zipHeaderLen:]
	n := int(binary.LittleEndian.Uint16(b[26:]))
	return b[4] <= 63 && b[8] <= 99 && b[9] == 0 && n > 0 && n <= min(len(name), 4096) &&
		!bytes.ContainsFunc(name[:n], func(r rune) bool { return r < ' ' })
}

func readZip(l *layer, _ string) error {
	for l.startsWith(zipMagic) {
		if err := readZipMember(l); err != nil {
			return err
		}
	}
	if !l.startsWith(zipDirectory) {
		return errDamaged
	}
	return nil
}

// readZipMember returns an error only if the next member cannot be located or no more can be decoded.
func readZipMember(l *layer) error {
	le := binary.LittleEndian
	b := l.peek(zipHeaderLen)
	if len(b) < zipHeaderLen {
		return errDamaged
	}
	nameEnd := zipHeaderLen + int(le.Uint16(b[26:]))
	end := nameEnd + int(le.Uint16(b[28:]))
	if b = l.peek(end); len(b) < end {
		return errDamaged
	}
	flags, method, name := le.Uint16(b[6:]), le.Uint16(b[8:]), string(b[zipHeaderLen:nameEnd])
	size := int64(le.Uint32(b[18:]))
	for extra := b[nameEnd:end]; size == math.MaxUint32 && len(extra) >= 20; {
		if le.Uint16(extra) == 1 { // ZIP64
			size = int64(le.Uint64(extra[12:]) & math.MaxInt64)
			break
		}
		extra = extra[min(4+int(le.Uint16(extra[2:])), len(extra)):]
	}
	l.pos += end

	start := l.offset()
	data, random := io.LimitReader(l, size), l.section(size)
	if flags&8 != 0 {
		data, random = untilDescriptor(l), nil
	}
	search := func(r io.Reader) error { return l.searchInner(l.inner(name, r, nil), start) }
	var err error
	format := "ZIP"
	switch {
	case flags&1 != 0:
		err = errEncrypted
	case method == 0:
		err = l.searchMember(l.inner(name, data, random))
	case method == 8:
		err = search(flate.NewReader(data))
	case method == 12:
		err = search(bzip2.NewReader(data))
	case method == 93:
		err = withZstd(data, search)
	default:
		format, err = fmt.Sprintf("ZIP method %d", method), errUnsupported
	}
	if err != nil {
		l.unread(l.path(name), format, err)
	}
	if err := l.spend(attemptCost); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, data); err != nil {
		return err
	}
	if flags&8 != 0 { // The descriptor has two sizes of 4 or of 8 bytes.
		if b, end = l.peek(28), 24; len(b) >= 20 && (hasPrefix(b[16:], zipMagic) || hasPrefix(b[16:], zipDirectory)) {
			end = 16
		}
		l.pos += min(end, len(b))
	}
	return nil
}

// untilDescriptor reads a member whose size follows its data, as PyTorch writes them. The member
// ends at the first data descriptor that states the number of bytes before it.
func untilDescriptor(l *layer) io.Reader {
	start := l.offset()
	return readerFunc(func(p []byte) (int, error) {
		b := l.peek(16)
		if len(b) < 16 {
			if len(b) == 0 {
				return 0, io.ErrUnexpectedEOF
			}
			return l.Read(p)
		}
		if hasPrefix(b, zipDescriptor) && int64(binary.LittleEndian.Uint32(b[8:])) == (l.offset()-start)&math.MaxUint32 {
			return 0, io.EOF
		}
		n := min(len(p), len(b)-len(zipDescriptor))
		if i := bytes.Index(b[1:n+len(zipDescriptor)], []byte(zipDescriptor)); i >= 0 {
			n = min(n, i+1)
		}
		return l.Read(p[:n])
	})
}
