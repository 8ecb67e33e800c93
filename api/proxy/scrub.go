package proxy

import (
	"bytes"
	"io"
	"slices"

	"github.com/hizo/hizo/api/name/spelling"
)

// minScrubbed is the length in bytes of the shortest form that is hidden. Shorter forms would match ordinary data and damage it.
const minScrubbed = 8

// scrubber holds the forms of a value, longest first. It overwrites them with as many asterisks, so lengths stay true.
type scrubber [][]byte

func newScrubber(values ...[]byte) scrubber {
	var s, all scrubber
	for _, value := range values {
		all = append(append(all, spelling.Of(value)...), bytes.Clone(value), bytes.ReplaceAll(value, []byte("/"), []byte(`\/`)))
	}
	for _, form := range all {
		if len(form) < minScrubbed || slices.ContainsFunc(s, func(have []byte) bool { return bytes.Equal(have, form) }) {
			clear(form)
			continue
		}
		s = append(s, form)
	}
	slices.SortFunc(s, func(a, b []byte) int { return len(b) - len(a) })
	return s
}

func (s scrubber) wipe() {
	for _, form := range s {
		clear(form)
	}
}

func (s scrubber) hide(b []byte) []byte {
	for _, form := range s {
		for rest := b; ; {
			at := bytes.Index(rest, form)
			if at < 0 {
				break
			}
			for i := range form {
				rest[at+i] = '*'
			}
			rest = rest[at+len(form):]
		}
	}
	return b
}

func (s scrubber) text(t string) string { return string(s.hide([]byte(t))) }

// inName reports whether the name of a header holds the value. HTTP changes the case of names.
func (s scrubber) inName(name string) bool {
	for _, form := range s {
		for at := range len(name) - len(form) + 1 {
			if bytes.EqualFold([]byte(name[at:at+len(form)]), form) {
				return true
			}
		}
	}
	return false
}

// copy hides the value in a stream. The value must have no line end and at most maxKey bytes.
//
// The end of an unfinished line is always held back, whether it resembles the value or not. Otherwise a job could have the server
// repeat its guesses, and learn the value byte by byte from what arrives late.
func (s scrubber) copy(write func([]byte) error, from io.Reader) error {
	buffer := bulkBuffers.Get().(*bulkBuffer)
	defer bulkBuffers.Put(buffer)
	for held := 0; ; {
		n, err := from.Read(buffer[held:])
		b := s.hide(buffer[:held+n])
		ready := len(b)
		if err != io.EOF && len(s) > 0 {
			ready = max(0, len(b)-len(s[0])+1)
			ready += bytes.LastIndexAny(b[ready:], "\r\n") + 1
		}
		if err := write(b[:ready]); err != nil {
			return err
		}
		if err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		held = copy(b, b[ready:])
	}
}
