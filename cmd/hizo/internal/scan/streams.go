package scan

import (
	"bytes"
	"compress/bzip2"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const (
	gzipMagic = "\x1f\x8b\x08"
	zstdMagic = "\x28\xb5\x2f\xfd"
	lz4Magic  = "\x04\x22\x4d\x18"
)

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// searchStream searches the output of a decoder that has read from l since start.
func (l *layer) searchStream(format string, start int64, r io.Reader) error {
	if start > 0 {
		format = fmt.Sprintf("%s at %d", format, start)
	}
	return l.searchInner(l.inner(format, r, nil), start)
}

// isFalseStart reports whether a stream that failed between two offsets was probably none. The two
// bytes of zlib occur every 16 KiB in random data, and a stored block then accepts up to 64 KiB.
func isFalseStart(format string, start, end int64, err error) bool {
	return format == "zlib" && start > 0 && end-start < history && !errors.Is(err, errLimit)
}

// prober has what inflates needs, so that a false start allocates nothing.
type prober struct {
	in      bytes.Reader
	out     [64]byte
	inflate io.Reader
}

var probers = sync.Pool{New: func() any { return new(prober) }}

// inflates reports whether the start of b is deflate data: it yields need <= 64 bytes, ends
// properly, or has no error in its first KiB.
func inflates(b []byte, need int) bool {
	p := probers.Get().(*prober)
	defer probers.Put(p)
	p.in.Reset(b[:min(len(b), 1024)])
	if r, ok := p.inflate.(flate.Resetter); !ok || r.Reset(&p.in, nil) != nil {
		p.inflate = flate.NewReader(&p.in)
	}
	for n := 0; n < need; {
		m, err := p.inflate.Read(p.out[:])
		if n += m; err != nil {
			return n >= need || errors.Is(err, io.EOF) && n >= minLen || errors.Is(err, io.ErrUnexpectedEOF) && len(b) >= 64
		}
	}
	return true
}

func plausibleZlib(l *layer) bool {
	b := l.peek(1024)
	// The pixels of a PNG file are not searched.
	return !bytes.HasSuffix(l.buf[:l.pos], []byte("IDAT")) && inflates(b[2:], 64)
}

func readZlib(l *layer, format string) error {
	start := l.offset()
	r, err := zlib.NewReader(l)
	if err != nil {
		return err
	}
	return l.searchStream(format, start, r)
}

func plausibleGzip(l *layer) bool {
	b := l.peek(8 << 10)
	if len(b) < 10 || l.offset() == 0 {
		return l.offset() == 0
	}
	if !plausibleGzipHeader(b) {
		return false
	}
	r := bytes.NewReader(b[:min(len(b), 8<<10)])
	_, err := gzip.NewReader(r)
	return err == nil && inflates(b[int(r.Size())-r.Len():], 64)
}

// plausibleGzipHeader checks the reserved flags, the compression level and the operating system in the
// first 10 bytes (RFC 1952, section 2.3.1).
func plausibleGzipHeader(b []byte) bool {
	return b[3] < 32 && b[8]&^6 == 0 && (b[9] <= 19 || b[9] == 255)
}

func readGzip(l *layer, format string) error {
	start := l.offset()
	r, err := gzip.NewReader(l)
	if err != nil {
		return err
	}
	r.Multistream(false) // Otherwise other data after the stream would be an error.
	return l.searchStream(format, start, readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		if errors.Is(err, io.EOF) && l.startsWith(gzipMagic) {
			if err = l.spend(attemptCost); err == nil {
				err = noEOF(r.Reset(l))
				r.Multistream(false)
			}
		}
		return n, err
	}))
}

// noEOF turns the end of the input into an error, for places where more must follow.
func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

func plausibleBzip2(l *layer) bool {
	b := l.peek(10)
	return len(b) >= 10 && b[3] >= '1' && b[3] <= '9' && hasPrefix(b[4:], "1AY&SY")
}

func readBzip2(l *layer, format string) error {
	// The decoder allocates and clears up to 3.6 MB.
	if err := l.spend(64 << 10); err != nil {
		return err
	}
	r := bzip2.NewReader(l)
	return l.searchStream(format, l.offset(), readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p)
		// The decoder has verified the stream, and taken two bytes of other data for the next one.
		if errors.Is(err, bzip2.StructuralError("bad magic value in continuation file")) {
			l.rewind(l.offset() - 2)
			err = io.EOF
		}
		return n, err
	}))
}

// frames passes on consecutive zstd or LZ4 frames and nothing after them. The libraries would take
// other data for a damaged frame.
type frames struct {
	l     *layer
	magic string
	// header and block return the length of the frame header or the block at the start of b, with
	// its checksums, or 0 if b is invalid. block clears inFrame at the end of the frame.
	header, block func(f *frames, b []byte) int64

	inFrame                bool
	blockSumLen, endSumLen int64
	left                   int64
}

func (f *frames) Read(p []byte) (int, error) {
	if f.left == 0 {
		switch b := f.l.peek(maxMarker); {
		case f.inFrame:
			f.left = f.block(f, b)
		case hasPrefix(b, f.magic):
			f.left, f.inFrame = f.header(f, b), true
		case len(b) >= 8 && b[0]&0xf0 == 0x50 && hasPrefix(b[1:], "\x2a\x4d\x18"): // a skippable frame
			f.left = 8 + int64(binary.LittleEndian.Uint32(b[4:]))
		default:
			return 0, io.EOF
		}
		if f.left == 0 {
			return 0, errDamaged
		}
	}
	n, err := f.l.Read(p[:min(int64(len(p)), f.left)])
	f.left -= int64(n)
	if errors.Is(err, io.EOF) {
		err = errDamaged
	}
	return n, err
}

// plausible reports whether the layer continues with a valid frame header and block header.
func (f *frames) plausible() bool {
	b := f.l.peek(maxMarker)
	n := f.header(f, b)
	return f.l.offset() == 0 || n > 0 && n < int64(len(b)) && f.block(f, b[n:]) > 0
}

// zstdFrames follows RFC 8878, section 3.1.1.
func zstdFrames(l *layer) *frames {
	return &frames{
		l: l, magic: zstdMagic,
		header: func(f *frames, b []byte) int64 {
			var h zstd.Header
			if h.Decode(b) != nil {
				return 0
			}
			f.endSumLen = int64(b[4] & 4)
			return int64(h.HeaderSize)
		},
		block: func(f *frames, b []byte) int64 {
			if len(b) < 3 {
				return 0
			}
			size, blockType := (int64(b[0])|int64(b[1])<<8|int64(b[2])<<16)>>3, b[0]>>1&3
			if blockType == 3 || size > 128<<10 {
				return 0
			}
			if blockType == 1 { // one repeated byte
				size = 1
			}
			if b[0]&1 != 0 {
				f.inFrame = false
				size += f.endSumLen
			}
			return 3 + size
		},
	}
}

func plausibleZstd(l *layer) bool {
	// Writers leave the unused bit clear, and use windows and single segments of at most 2 GiB. Most
	// random headers name a dictionary.
	var h zstd.Header
	b := l.peek(maxMarker)
	return l.offset() == 0 || h.Decode(b) == nil && b[4]&0x13 == 0 && h.WindowSize <= 1<<31 &&
		(!h.SingleSegment || h.FrameContentSize <= 1<<31) && zstdFrames(l).plausible()
}

func readZstd(l *layer, format string) error {
	start := l.offset()
	return withZstd(zstdFrames(l), func(r io.Reader) error { return l.searchStream(format, start, r) })
}

var zstdDecoders sync.Pool

// withZstd calls use with the decoded content of src.
func withZstd(src io.Reader, use func(io.Reader) error) error {
	d, ok := zstdDecoders.Get().(*zstd.Decoder)
	if !ok {
		var err error
		d, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow),
			zstd.WithDecoderMaxMemory(maxWindow))
		if err != nil {
			return err
		}
	}
	err := d.Reset(src)
	if err == nil {
		err = use(d)
	}
	if d.Reset(nil) == nil {
		zstdDecoders.Put(d)
	}
	switch {
	case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return errLimit
	case errors.Is(err, zstd.ErrUnknownDictionary):
		return errUnsupported
	}
	return err
}

// lz4Frames follows the LZ4 Frame Format Description, version 1.6.
func lz4Frames(l *layer) *frames {
	return &frames{
		l: l, magic: lz4Magic,
		header: func(f *frames, b []byte) int64 {
			if len(b) < 7 || b[4]&0xc2 != 0x40 || b[5]&0xcf != 0x40 {
				return 0
			}
			f.blockSumLen, f.endSumLen = int64(b[4]&0x10>>2), int64(b[4]&4)
			return 7 + int64(b[4]&8) + 4*int64(b[4]&1)
		},
		block: func(f *frames, b []byte) int64 {
			if len(b) < 4 {
				return 0
			}
			word := int64(binary.LittleEndian.Uint32(b))
			if word == 0 {
				f.inFrame = false
				return 4 + f.endSumLen
			}
			if size := word &^ (1 << 31); size <= 4<<20 {
				return 4 + size + f.blockSumLen
			}
			return 0
		},
	}
}

func plausibleLZ4(l *layer) bool { return lz4Frames(l).plausible() }

func readLZ4(l *layer, format string) error {
	r := lz4.NewReader(lz4Frames(l))
	defer r.Reset(nil) // returns its buffers to the library's pool
	return l.searchStream(format, l.offset(), r)
}
