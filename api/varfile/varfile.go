// Package varfile replaces encrypted variables in configuration files. All other bytes of a file
// stay as they are: comments, order, quotes and line ends.
//
// Each ciphertext belongs to a variable, whose name precedes it in one of these forms:
//
//	dotenv        NAME=hizo:v1:…
//	YAML, JSON    NAME: hizo:v1:…                  the innermost key, in a list as well
//	              name: NAME, value: hizo:v1:…     in one mapping, as Kubernetes has it
//	              - NAME=hizo:v1:…                 in a list, as Compose has it
//	any text      a word near the ciphertext
package varfile

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/dotenv"
	"github.com/hizo/hizo/api/encryptedvar"
)

// MaxFile is the maximum size of a file, in bytes.
const MaxFile = 4 << 20

// Format is the format of a file.
type Format string

// Supported file formats.
const (
	Dotenv Format = "dotenv"
	YAML   Format = "yaml"
	JSON   Format = "json"
	Text   Format = "text"
)

// Value is an encrypted variable in a file.
type Value struct {
	Names     []string // possible names of the variable, the most likely first; only decryption can tell
	Encrypted *encryptedvar.Variable
	Line      int

	start int // byte offset of the ciphertext in the file
}

// Error is a syntax error with its line number. It never quotes the file, which may contain
// secrets.
type Error = dotenv.Error

// ErrFormat means that the format of a file is unknown.
var ErrFormat = errors.New("unknown format: pass --as dotenv, yaml, json or text")

// FormatOf infers the format of a file from its name. The default is Text.
func FormatOf(path string) Format {
	base := strings.ToLower(filepath.Base(path))
	switch ext := filepath.Ext(base); {
	case ext == ".yaml", ext == ".yml":
		return YAML
	case ext == ".json":
		return JSON
	case ext == ".env", base == "env", base == "dotenv", strings.HasPrefix(base, ".env."):
		return Dotenv
	}
	return Text
}

// Find returns the encrypted variables of a file, in the order of the file.
func Find(format Format, text []byte) ([]Value, error) {
	if len(text) > MaxFile {
		return nil, &Error{Line: 1, Reason: fmt.Sprintf("the file is larger than %d bytes", MaxFile)}
	}
	f := &finder{text: string(text), lines: []int{0}}
	for i, c := range text {
		if c == '\n' {
			f.lines = append(f.lines, i+1)
		}
	}
	var err error
	switch format {
	case Dotenv:
		err = f.dotenv()
	case YAML:
		err = f.yaml()
	case JSON:
		err = f.json()
	case Text:
	default:
		err = ErrFormat
	}
	if err == nil {
		err = f.rest()
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(f.found, func(a, b Value) int { return a.start - b.start })
	return f.found, nil
}

// Replace returns a copy of the file content `text`, with the ciphertext of each values[i] replaced
// by texts[i]. The `values` slice must come from calling Find on the same content.
func Replace(text []byte, values []Value, texts []string) []byte {
	var out []byte
	at := 0
	for i, v := range values {
		out = append(out, text[at:v.start]...)
		out = append(out, texts[i]...)
		at = v.start + len(v.Encrypted.Text())
	}
	return append(out, text[at:]...)
}

type finder struct {
	text  string
	lines []int // offset of each line
	found []Value
}

// entry is a string that may be an encrypted variable.
type entry struct {
	key   string // innermost mapping key that encloses the string
	value string
	line  int
	start int // offset from which to search for the value in the file
	end   int // offset at which the search stops; 0 means the end of the line
}

// add adds an entry to the found values if it is an encrypted variable.
func (f *finder) add(e entry) error {
	value, variable := e.value, e.key
	if n, rest, ok := strings.Cut(value, "="); ok && encryptedvar.Is(rest) {
		if word().FindString(n) != n || strings.Contains(rest, " ") {
			return nil // part of a longer text, which finder.rest searches
		}
		variable, value = n, rest
	}
	if !encryptedvar.Is(value) {
		return nil
	}
	encrypted, err := encryptedvar.Parse(value)
	if err != nil {
		return &Error{Line: e.line, Reason: err.Error()}
	}
	names := spellings(variable)
	if len(names) == 0 {
		return &Error{Line: e.line, Reason: "the name before the encrypted variable is not the name of a variable"}
	}
	end := e.end
	if end == 0 {
		end = len(f.text)
		if n := strings.IndexByte(f.text[e.start:], '\n'); n >= 0 {
			end = e.start + n
		}
	}
	i := strings.Index(f.text[e.start:end], value)
	if i < 0 {
		return &Error{
			Line:   e.line,
			Reason: "the encrypted variable has escapes or spans several lines: write it on one line without escapes",
		}
	}
	start := e.start + i
	for _, v := range f.found {
		// this copy of the ciphertext was already found, so look for the next copy on the line
		if v.start == start {
			return f.add(entry{key: e.key, value: e.value, line: e.line, start: start + len(value), end: end})
		}
	}
	f.found = append(f.found, Value{Names: names, Encrypted: encrypted, Line: e.line, start: start})
	return nil
}

// group adds the entries of one mapping. In the Kubernetes form "name: NAME, value: VALUE", it
// takes the variable's name from the "name" entry.
func (f *finder) group(entries []entry) error {
	called := ""
	for _, e := range entries {
		if e.key == "name" {
			called = e.value
		}
	}
	for _, e := range entries {
		if e.key == "value" && called != "" {
			e.key = called
		}
		if err := f.add(e); err != nil {
			return err
		}
	}
	return nil
}

// line returns the offset of a line, in bytes. Lines are counted from 1.
func (f *finder) line(n int) int {
	if n > len(f.lines) {
		return len(f.text)
	}
	return f.lines[max(n, 1)-1]
}

// lineAt returns the number of the line that contains an offset.
func (f *finder) lineAt(offset int) int {
	n, _ := slices.BinarySearch(f.lines, offset+1)
	return n
}
