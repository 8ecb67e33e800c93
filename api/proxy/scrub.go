package proxy

import (
	"bytes"
	"io"
	"slices"

	"github.com/hizo/hizo/api/name/spelling"
)

// minScrubbed is the minimum length in bytes that an encoding of a secret must have to be masked.
// Masking shorter strings would corrupt ordinary data that happens to match.
const minScrubbed = 8

// scrubber masks a secret value wherever it occurs in data. It holds the value's encodings, longest
// first. It overwrites each match with asterisks, so the length of the data does not change.
type scrubber [][]byte

func newScrubber(values ...[]byte) scrubber {
	var s, all scrubber
	for _, value := range values {
		all = append(append(all, spelling.Of(value)...), bytes.Clone(value),
			bytes.ReplaceAll(value, []byte("/"), []byte(`\/`)))
	}
	for _, form := range all {
		if len(form) < minScrubbed || slices.ContainsFunc(s, func(have []byte) bool {
			return bytes.Equal(have, form)
		}) {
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

func (s scrubber) mask(b []byte) []byte {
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

func (s scrubber) text(t string) string { return string(s.mask([]byte(t))) }

// inName reports whether a header name contains the secret value. It ignores case, because HTTP
// does not preserve the case of header names.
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

// copy copies a stream and masks the secret value in it. The value must have no line break and at
// most maxKey bytes.
//
// The last bytes of an incomplete line are held back until more data arrives, because they could be
// the start of the secret. They are held back even if they do not resemble the secret. Otherwise a
// job could have the server echo guesses, and the delay would reveal which guesses match.
func (s scrubber) copy(write func([]byte) error, from io.Reader) error {
	buffer := bulkBuffers.Get().(*bulkBuffer)
	defer bulkBuffers.Put(buffer)
	for held := 0; ; {
		n, err := from.Read(buffer[held:])
		b := s.mask(buffer[:held+n])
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
