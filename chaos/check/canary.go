// Package check has the checkers for tests and chaos runs. After a run, each checker looks at the
// history, files or logs and returns all violations of one guarantee.
package check

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Needle is a secret to search for. Name identifies it in findings.
type Needle struct {
	Name  string
	Value []byte // at least MinNeedle random bytes, to rule out chance matches
}

// MinNeedle is the minimum length of a needle, in bytes.
const MinNeedle = 16

// Finding is an occurrence of a needle.
type Finding struct {
	Needle   string
	Encoding string // plain, hex or base64
	Where    string // name of the file or stream
	Offset   int
}

func (f Finding) String() string {
	return fmt.Sprintf("%s: %s (%s) at byte %d", f.Where, f.Needle, f.Encoding, f.Offset)
}

// Scanner searches data for needles in raw, hexadecimal and base64 form. For base64 it covers both
// alphabets and all three alignments.
type Scanner struct {
	patterns []pattern
	begins   [1 << 16]bool // whether any pattern starts with these two bytes; speeds up the scan
}

type pattern struct {
	needle, encoding string
	bytes            []byte
	fold             bool // whether matching is case-insensitive
}

func pair(b []byte) uint16 { return uint16(b[0])<<8 | uint16(b[1]) }

func (p *pattern) at(data []byte) bool {
	if len(data) < len(p.bytes) {
		return false
	}
	data = data[:len(p.bytes)]
	return bytes.Equal(data, p.bytes) || p.fold && bytes.EqualFold(data, p.bytes)
}

// NewScanner returns a Scanner that searches for the given needles.
func NewScanner(needles ...Needle) (*Scanner, error) {
	s := &Scanner{}
	for _, n := range needles {
		if len(n.Value) < MinNeedle {
			return nil, fmt.Errorf("canary %s: %d bytes are too few to search for; take at least %d", n.Name,
				len(n.Value), MinNeedle)
		}
		s.patterns = append(s.patterns,
			pattern{n.Name, "plain", n.Value, false},
			pattern{n.Name, "hex", []byte(hex.EncodeToString(n.Value)), true})
		for shift := range 3 {
			for _, enc := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
				s.patterns = append(s.patterns, pattern{n.Name, "base64", aligned(enc, n.Value, shift), false})
			}
		}
	}
	for _, p := range s.patterns {
		s.begins[pair(p.bytes)] = true
		if p.fold { // also register the uppercase and mixed-case forms of the prefix
			upper := bytes.ToUpper(p.bytes[:2])
			s.begins[pair(upper)] = true
			s.begins[pair([]byte{upper[0], p.bytes[1]})] = true
			s.begins[pair([]byte{p.bytes[0], upper[1]})] = true
		}
	}
	return s, nil
}

// aligned returns the base64 encoding of `value` as it would appear inside a longer input, at an
// offset of `shift` bytes modulo 3. Characters that also depend on neighboring bytes are omitted.
func aligned(enc *base64.Encoding, value []byte, shift int) []byte {
	text := enc.EncodeToString(append(make([]byte, shift), value...))
	first := (shift*8 + 5) / 6           // skip characters that include bits of preceding bytes
	last := (shift + len(value)) * 8 / 6 // stop before a character that includes bits of following bytes
	return []byte(text[first:last])
}

// Bytes searches data, and returns the first occurrence of each needle in each encoding.
func (s *Scanner) Bytes(where string, data []byte) []Finding {
	var found []Finding
	for i := range max(0, len(data)-1) {
		if !s.begins[pair(data[i:])] {
			continue
		}
		for _, p := range s.patterns {
			if p.at(data[i:]) && !slices.ContainsFunc(found, func(f Finding) bool {
				return f.Needle == p.needle && f.Encoding == p.encoding
			}) {
				found = append(found, Finding{p.needle, p.encoding, where, i})
			}
		}
	}
	return found
}

// Tree searches the names and contents of all regular files below the `root` directory. It calls
// the `skip` function with each file's relative path, and omits the file if that returns true.
func (s *Scanner) Tree(root string, skip func(rel string) bool) (found []Finding, files int, err error) {
	err = filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		if skip != nil && skip(rel) {
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		found = append(found,
			s.Bytes("name of "+rel, []byte(strings.ReplaceAll(rel, string(filepath.Separator), "/")))...)
		if !d.Type().IsRegular() {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		files++
		found = append(found, s.Bytes(rel, data)...)
		return nil
	})
	return found, files, err
}
