package proxy

import (
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/zstd"
)

// This file forwards response bodies that have a Content-Encoding. The proxy never requests an
// encoding, so an encoded body is usually a stored archive. The proxy decodes the body only to
// search it for the API key, and discards the decoded data. The job receives the original encoded
// bytes, each part only after its decoded form has been searched.

const (
	maxCodings = 3        // maximum number of stacked content codings
	maxWindow  = 16 << 20 // maximum bytes of history in a zstd decoder, the same as in Brotli
	maxPending = 4 << 20  // maximum bytes that wait for a decoder's output; a bzip2 block has 900 kB
	// maxLargeDecoders limits how many responses from one upstream can use a large decoder (one
	// that needs megabytes of memory) at the same time. Further responses wait.
	maxLargeDecoders = 8
)

const errEncoding = unsafeError("searching this compressed response for the credential would take too much memory")

// contentCodings returns the codings of a body, the outermost first.
func contentCodings(header http.Header) (codings []string) {
	for coding := range strings.SplitSeq(strings.Join(header["Content-Encoding"], ","), ",") {
		if coding = strings.ToLower(strings.TrimSpace(coding)); coding != "" && coding != "identity" {
			codings = append(codings, strings.TrimPrefix(coding, "x-"))
		}
	}
	slices.Reverse(codings)
	return codings
}

// isCompressed reports whether a body has a coding that the proxy can decode.
func isCompressed(header http.Header) bool {
	return slices.ContainsFunc(contentCodings(header), func(coding string) bool {
		return slices.Contains([]string{"gzip", "deflate", "br", "zstd", "bzip2", "bz2"}, coding)
	})
}

// detectFormat returns the compression format of data that begins with `head`. Magic bytes in the
// data take precedence over `coding`, the name from Content-Encoding. Servers send "deflate" both
// with and without a zlib header.
func detectFormat(coding string, head []byte) string {
	switch {
	case bytes.HasPrefix(head, []byte("\x1f\x8b\x08")):
		return "gzip"
	case bytes.HasPrefix(head, []byte("\x28\xb5\x2f\xfd")):
		return "zstd"
	case bytes.HasPrefix(head, []byte("BZh")):
		return "bzip2"
	case coding == "deflate" && len(head) >= 2 && head[0]&0x0f == 8 && (int(head[0])<<8|int(head[1]))%31 == 0:
		return "zlib"
	}
	return coding
}

// newDecoder returns a reader that decompresses `from`. It returns nil if the format is unknown, or
// if the data does not have that format.
func newDecoder(format string, from io.Reader) io.Reader {
	var decoder io.Reader
	var err error
	switch format {
	case "gzip":
		decoder, err = gzip.NewReader(from)
	case "zlib":
		decoder, err = zlib.NewReader(from)
	case "deflate":
		decoder = flate.NewReader(from)
	case "bzip2":
		decoder = bzip2.NewReader(from)
	case "br":
		decoder = brotli.NewReader(from)
	case "zstd": // without concurrency, it reads no block ahead and starts no goroutine that needs Close
		decoder, err = zstd.NewReader(from, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
	}
	if err != nil {
		return nil
	}
	return decoder
}

// isLarge reports whether the decoder of a format counts toward maxLargeDecoders.
func isLarge(format string) bool { return format == "br" || format == "zstd" || format == "bzip2" }

// decode calls `use` with the decoded data of a body that has at most one coding.
func (x *exchange) decode(body io.Reader, codings []string, use func(io.Reader) error) error {
	if len(codings) == 0 || x.in.Method == http.MethodHead {
		return use(body)
	}
	in := bufio.NewReader(body)
	head, _ := in.Peek(4) // after an error, the decoder fails too
	format := detectFormat(codings[0], head)
	if isLarge(format) {
		select {
		case x.largeDecoders <- struct{}{}:
			defer func() { <-x.largeDecoders }()
		case <-x.ctx.Done():
			return x.ctx.Err()
		}
	}
	decoder := newDecoder(format, in)
	if decoder == nil {
		return unsafeError("the body does not have the format that its Content-Encoding names")
	}
	return use(decoder)
}

// copyEncoded copies a content-encoded body unchanged. It fails if the API key occurs in either the
// encoded or the decoded data. If the body cannot be decoded, only the raw bytes are searched.
func (x *exchange) copyEncoded(to io.Writer, body io.Reader, codings []string) error {
	if len(codings) > maxCodings {
		return errEncoding
	}
	s := &encodedSearch{exchange: x}
	defer func() {
		if s.hasSlot {
			<-x.largeDecoders
		}
	}()
	var pending bytes.Buffer
	var sent int64
	return s.search(readerFunc(func(b []byte) (int, error) {
		if pending.Len() > maxPending {
			return 0, errEncoding
		}
		n, err := body.Read(b)
		pending.Write(b[:n])
		return n, err
	}), codings, func(clean int64) (err error) {
		if clean > sent {
			_, err = to.Write(pending.Next(int(clean - sent)))
			sent = clean
		}
		return err
	})
}

type encodedSearch struct {
	*exchange
	hasSlot bool // in largeDecoders
}

// search reads a stream to its end and looks for the API key, both in the raw bytes and in each
// decoded layer. As it progresses, it calls cleared(n) to report that the first n bytes of the
// stream contain no part of the key.
func (s *encodedSearch) search(from io.Reader, codings []string, cleared func(int64) error) error {
	masked := s.scrub.Scan(from, s.withhold)
	defer masked.Close()
	in := &decoderInput{from: bufio.NewReaderSize(masked, 64<<10), cleared: cleared}
	var decoder io.Reader
	for ; decoder == nil && in.position.in == 0 && len(codings) > 0; codings = codings[1:] {
		head, _ := in.from.Peek(4) // the next read returns the error again
		if len(head) == 0 {
			break
		}
		format := detectFormat(codings[0], head)
		if !s.hasSlot && isLarge(format) {
			select {
			case s.largeDecoders <- struct{}{}:
				s.hasSlot = true
			case <-s.ctx.Done():
				return s.ctx.Err()
			}
		}
		decoder = newDecoder(format, in)
	}
	if decoder != nil {
		if err := s.search(readerFunc(func(b []byte) (int, error) {
			n, err := decoder.Read(b)
			in.addOutput(n)
			switch {
			case s.ctx.Err() != nil: // a decompression bomb can run for long without any I/O
				err = s.ctx.Err()
			case errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
				err = errEncoding
			case in.err != nil:
				err = in.err
			case err != nil:
				err = io.EOF // the rest, if any, is not in this format
			}
			return n, err
		}), codings, in.clearOutput); err != nil {
			return err
		}
	}
	for total := in.position.in; ; {
		_, err := in.from.Peek(1)
		n, _ := in.from.Discard(in.from.Buffered()) // cannot fail
		if err != nil && err != io.EOF {
			return err
		}
		total += int64(n)
		if failure := cleared(total); failure != nil || err == io.EOF {
			return failure
		}
	}
}

// checkpoint records that the first `in` bytes of a decoder's input decode to `out` bytes.
type checkpoint struct{ in, out int64 }

// decoderInput is the reader that a decoder reads from. It maps positions in the decoder's output
// back to positions in its input. The mapping relies on two properties of the decoders. First, when
// a decoder returns output, it has decoded all the input that it has read. Second, a decoder reads
// more input only after it has returned all of that output.
type decoderInput struct {
	from    *bufio.Reader
	cleared func(int64) error
	err     error // the first error of `from` or `cleared`, other than io.EOF

	position       checkpoint // bytes read and bytes returned so far
	readAtOutput   int64      // position.in when the decoder last returned output
	oldest, newest checkpoint // checkpoints that wait for their output to be cleared
	clean          int64      // bytes of output that hold no part of the key
}

func (d *decoderInput) addOutput(n int) {
	if n > 0 {
		d.position.out, d.readAtOutput = d.position.out+int64(n), d.position.in
	}
}

// clearOutput records that the first n bytes of decoded output do not contain the API key. It marks
// the input that decodes to at most those n bytes as safe to forward.
func (d *decoderInput) clearOutput(n int64) error {
	reached := d.oldest
	if d.clean = n; n >= d.newest.out {
		reached = d.newest
	} else if n < reached.out {
		return nil
	}
	d.oldest = d.newest
	return d.cleared(reached.in)
}

// beforeRead adds a checkpoint if the decoder has produced new output. The next read may block, so
// data that is already safe, such as an event in a streaming response, must be forwarded now.
func (d *decoderInput) beforeRead() error {
	if d.err == nil && d.position.out > d.newest.out {
		d.newest = checkpoint{d.readAtOutput, d.position.out}
		d.err = d.clearOutput(d.clean)
	}
	return d.err
}

func (d *decoderInput) Read(b []byte) (int, error) {
	if err := d.beforeRead(); err != nil {
		return 0, err
	}
	n, err := d.from.Read(b)
	if d.position.in += int64(n); err != io.EOF {
		d.err = err
	}
	return n, err
}

// ReadByte implements io.ByteReader. Without this method, the standard library's decoders would
// buffer their input and read ahead.
func (d *decoderInput) ReadByte() (byte, error) {
	if err := d.beforeRead(); err != nil {
		return 0, err
	}
	b, err := d.from.ReadByte()
	if err == nil {
		d.position.in++
	} else if err != io.EOF {
		d.err = err
	}
	return b, err
}
