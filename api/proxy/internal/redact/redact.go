// Package redact finds a credential in text and in streams, in its common encodings, and masks it.
package redact

import (
	"bytes"
	"io"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/hizo/hizo/api/name/spelling"
)

// MinLength is the minimum length in bytes that an encoding of a secret must have to be searched
// for. Shorter strings occur in too much ordinary data.
const MinLength = 8

// buffer holds a Scanner's data. Each encoding of a secret must fit into it.
type buffer [128 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Match holds the positions of the first and the last byte of a secret in a stream.
type Match struct{ First, Last int64 }

// Scrubber finds a secret value in data, and overwrites each match with asterisks.
type Scrubber struct {
	forms   [][]byte         // the value's encodings, longest first
	values  [][]byte         // the value itself, which is also found with escapes and in UTF-16 and UTF-32
	longest int              // maximum number of bytes other than NUL in a match
	classes [classCount]bool // the classes of bytes that can occur in a match
}

// Byte classes. A Scanner delays bytes whose class occurs in the secret, so the timing of a stream
// can reveal which classes the secret uses. The classes are coarse to limit that leak.
const (
	classToken = iota // letters, digits, the punctuation of common keys and escapes, and NUL
	classPunctuation
	classSpace
	classControl
	classNonASCII
	classCount
)

func classOf(b byte) int {
	switch r := rune(b); {
	case r > unicode.MaxASCII:
		return classNonASCII
	case unicode.IsControl(r) && r != 0:
		return classControl
	case r == ' ':
		return classSpace
	case isAlphanumeric(b) || r == 0 || strings.ContainsRune(`-_.~+/=%\&#;`, r):
		return classToken
	}
	return classPunctuation
}

// New returns a scrubber for values of at most 8 KiB and their common encodings.
func New(values ...[]byte) *Scrubber {
	var all [][]byte
	for _, value := range values {
		all = append(append(all, spelling.Of(value)...), bytes.Clone(value),
			bytes.ReplaceAll(value, []byte("/"), []byte(`\/`)))
	}
	s := new(Scrubber)
	for _, form := range all {
		if len(form) < MinLength || slices.ContainsFunc(s.forms, func(have []byte) bool {
			return bytes.Equal(have, form)
		}) {
			clear(form)
			continue
		}
		s.forms, s.longest = append(s.forms, form), max(s.longest, len(form))
	}
	slices.SortFunc(s.forms, func(a, b []byte) int { return len(b) - len(a) })
	s.classes[classToken] = true
	for _, value := range values { // an encoding adds only bytes of classToken
		escaped := len(value)
		for _, b := range value {
			if s.classes[classOf(b)] = true; !isAlphanumeric(b) {
				escaped += maxEscape - 1
			}
		}
		if len(value) >= MinLength {
			s.values, s.longest = append(s.values, bytes.Clone(value)), max(s.longest, escaped)
		}
	}
	return s
}

// Wipe overwrites the copies of the secret that s holds.
func (s *Scrubber) Wipe() {
	for _, form := range slices.Concat(s.forms, s.values) {
		clear(form)
	}
}

// Margin returns how many bytes of context are needed on each side of a byte to tell whether that
// byte is part of a match. The result is capped, so that a Scanner's buffer still has room for new
// data.
func (s *Scrubber) Margin() int { return min(utf32Width*s.longest, len(buffer{})*3/4) }

// Mask overwrites each match in b, and calls found with its position and length.
func (s *Scrubber) Mask(b []byte, found func(at, length int)) {
	for _, value := range s.values {
		maskEscaped(b, value, found)
	}
	for _, form := range s.forms {
		for at := 0; ; at += len(form) {
			next := bytes.Index(b[at:], form)
			if next < 0 {
				break
			}
			at += next
			for i := range form {
				b[at+i] = '*'
			}
			found(at, len(form))
		}
	}
}

// Text returns t with the secret masked.
func (s *Scrubber) Text(t string) string {
	b := []byte(t)
	s.Mask(b, func(int, int) {})
	return string(b)
}

// InName reports whether a header name contains the secret value. It ignores case, because HTTP
// does not preserve the case of header names.
func (s *Scrubber) InName(name string) bool {
	for _, form := range s.forms {
		for at := range len(name) - len(form) + 1 {
			if bytes.EqualFold([]byte(name[at:at+len(form)]), form) {
				return true
			}
		}
	}
	return false
}

// undecided returns how many bytes at the end of b must be held back because they could be the
// start of a match. That is usually the last word.
//
// It looks only at the classes of the bytes, and never compares them with the secret. A comparison
// would be a timing oracle: a job could make the server echo guesses, and see from the delay which
// ones match.
func (s *Scrubber) undecided(b []byte) (n int) {
	for left := s.longest - 1; left > 0 && n < min(len(b), s.Margin()); n++ {
		c := b[len(b)-1-n]
		if !s.classes[classOf(c)] {
			break
		}
		if c != 0 {
			left--
		}
	}
	return n
}

// Scan returns a reader that yields the data of `from` with the secret masked. For each match, the
// reader calls `found` with the position in the stream before it returns any byte of that match. If
// `found` returns an error, the stream ends. The caller must close the reader.
func (s *Scrubber) Scan(from io.Reader, found func(Match) error) *Scanner {
	return &Scanner{scrub: s, from: from, found: found, buffer: buffers.Get().(*buffer)}
}

// Scanner reads a stream and masks a secret in it. It holds back trailing bytes that could be the
// start of a match. If the underlying stream fails, those bytes are discarded.
type Scanner struct {
	scrub *Scrubber
	from  io.Reader
	found func(Match) error

	buffer      *buffer
	ready, held []byte // the parts of the buffer that can be returned, and that are undecided
	offset      int64  // position of `held` in the stream
	err         error  // returned after `ready`
}

// fill reads until there are bytes to return, or until the stream ends.
func (c *Scanner) fill() {
	for len(c.ready) == 0 && c.err == nil {
		n, more := copy(c.buffer[:], c.held), 0
		more, c.err = c.from.Read(c.buffer[n:])
		b := c.buffer[:n+more]
		var stop error
		c.scrub.Mask(b, func(at, length int) {
			if first := c.offset + int64(at); stop == nil {
				stop = c.found(Match{first, first + int64(length) - 1})
			}
		})
		if stop != nil {
			c.err = stop
			return
		}
		ready := len(b)
		if c.err != io.EOF {
			ready -= c.scrub.undecided(b)
		}
		c.ready, c.held, c.offset = b[:ready], b[ready:], c.offset+int64(ready)
	}
}

// Read implements io.Reader.
func (c *Scanner) Read(b []byte) (int, error) {
	if c.fill(); len(c.ready) == 0 {
		return 0, c.err
	}
	n := copy(b, c.ready)
	c.ready = c.ready[n:]
	return n, nil
}

// WriteTo lets io.Copy work without a second buffer.
func (c *Scanner) WriteTo(w io.Writer) (total int64, err error) {
	for c.fill(); len(c.ready) > 0; c.fill() {
		n, err := w.Write(c.ready)
		if c.ready, total = nil, total+int64(n); err != nil {
			return total, err
		}
	}
	if c.err == io.EOF {
		return total, nil
	}
	return total, c.err
}

// Close releases the buffer. It does not close the underlying stream.
func (c *Scanner) Close() { buffers.Put(c.buffer) }

// Copy copies a stream with the secret masked. It calls `found` for each match, as described at
// Scan.
func (s *Scrubber) Copy(to io.Writer, from io.Reader, found func(Match) error) error {
	masked := s.Scan(from, found)
	defer masked.Close()
	_, err := masked.WriteTo(to)
	return err
}

// LooksRandom reports whether a key is unlikely to occur in ordinary data. A key looks random if it
// is long and switches frequently between digits, lowercase letters and uppercase letters, unlike
// words, numbers and names.
func LooksRandom(key []byte) bool {
	changes := 0
	for i := 1; i < len(key); i++ {
		a, b := rune(key[i-1]), rune(key[i])
		if unicode.IsLower(a) && unicode.IsUpper(b) || unicode.IsDigit(a) && unicode.IsLetter(b) ||
			unicode.IsLetter(a) && unicode.IsDigit(b) {
			changes++
		}
	}
	return len(key) >= 16 && changes >= 4
}
