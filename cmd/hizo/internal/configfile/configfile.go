// Package configfile resolves references and encrypted variables in YAML, JSON, TOML and INI files,
// for `hizo run --template`. It replaces only the strings that contain them, so that comments and
// all other bytes stay. A string can have these forms:
//
//	hizo://VAULT/PATH#FIELD          also hizo-lease://… and hizo-connect://…
//	hizo:v1:…                        encrypted for the variable that varfile.VariableOf gives for its key
//	NAME=hizo:v1:…                   becomes NAME=VALUE, as in a list of Docker Compose
//	a {hizo://…} b {NAME=hizo:v1:…}  a name.Composition, which here can hold encrypted variables too
package configfile

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/varfile"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Format is the syntax of a file, as a certain parser reads it.
type Format string

// Supported formats.
const (
	YAML      Format = "yaml"
	OmegaConf Format = "omegaconf" // YAML in which ${ starts an interpolation, as in Hydra and Kedro
	JSON      Format = "json"
	TOML      Format = "toml"
	INI       Format = "ini"     // Python's ConfigParser, in which % starts an interpolation
	RawINI    Format = "ini-raw" // Python's RawConfigParser
)

// FormatOf infers a file's format from its name. It returns "" for an unknown extension.
func FormatOf(path string) Format {
	return map[string]Format{
		".yaml": YAML, ".yml": YAML, ".json": JSON, ".toml": TOML, ".ini": INI, ".cfg": INI,
	}[strings.ToLower(filepath.Ext(path))]
}

// File is a parsed configuration file.
type File struct {
	Uses []Use // in the order of the file

	path, text string
	format     Format
	slots      []slot
}

// Use is one reference or encrypted variable in a file.
type Use struct {
	Want  values.Want // has a Name only for an encrypted variable
	Text  string      // the reference or the ciphertext
	Where string      // FILE:LINE
}

// scalar is a string in a file.
type scalar struct {
	from, to  int    // byte range in the file, including quotes
	value     string // decoded text
	key       string // innermost key that encloses the string
	isKey     bool
	tagged    bool   // YAML: whether the string has another tag than !!str
	keep      string // comment inside the range, which must follow the replacement
	indent    string // INI: line break and indentation that continue the value
	continues bool   // INI: whether the string is on a line after that of its key
}

// slot is a scalar to replace. Its new value is literals[0], the value of uses[0], literals[1], and
// so on.
type slot struct {
	scalar
	literals    []string
	uses        []Use
	composition *name.Composition // escapes the values; nil if they are used as they are
}

// mentions reports whether a text contains the start of a reference or of an encrypted variable, or
// a call of an OmegaConf resolver in a format that OmegaConf does not read.
func (f *File) mentions(text string) bool { return values.Wanted(text) || f.hasStrayResolver(text) }

func (f *File) hasStrayResolver(text string) bool {
	return (f.format == TOML || f.format == INI || f.format == RawINI) && strayResolver().MatchString(text)
}

// withoutEncoding makes a reference visible in UTF-16, in UTF-32, and with JSON's escape for '/'.
var withoutEncoding = strings.NewReplacer("\x00", "", `\`, "")

// MayHaveUses reports whether a file needs Parse. If it does not, the file can have syntax errors.
func MayHaveUses(format Format, text string) bool {
	f := &File{text: text, format: format}
	if f.mentions(withoutEncoding.Replace(text)) {
		return true
	}
	if !strings.Contains(text, `\`) {
		return false
	}
	scalars, _ := f.scan() // any letter can be written as an escape
	return slices.ContainsFunc(scalars, func(s scalar) bool { return f.mentions(s.value) })
}

func (f *File) scan() ([]scalar, error) {
	scan := map[Format]func() ([]scalar, error){
		YAML: f.yaml, OmegaConf: f.yaml, JSON: f.json, TOML: f.toml, INI: f.ini, RawINI: f.ini,
	}[f.format]
	if scan == nil {
		return nil, fmt.Errorf("%s: unknown format: set --template-format to yaml, omegaconf, json, toml, ini or ini-raw", f.path)
	}
	if strings.Contains(f.text, "\x00") {
		return nil, fmt.Errorf("%s:1: the file has NUL bytes, as UTF-16 does: convert it to UTF-8", f.path)
	}
	return scan()
}

// Parse finds the references and encrypted variables of a file. Its errors start with path and
// line, and quote nothing but references.
func Parse(path string, format Format, text string) (*File, error) {
	f := &File{path: path, text: text, format: format}
	scalars, err := f.scan()
	if err != nil {
		return nil, err
	}
	for _, s := range scalars {
		if err := f.add(s); err != nil {
			return nil, fmt.Errorf("%s: %w", f.where(s.from), err)
		}
	}
	if format == YAML || format == OmegaConf {
		if err := f.checkRanges(scalars); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// checkRanges returns an error if putting the slots in quotes changes what a YAML file means. The
// parser does not report where a scalar ends, so the range of a slot can be wrong.
func (f *File) checkRanges(scalars []scalar) error {
	breaks := func(slots []slot) bool {
		var text strings.Builder
		at := 0
		for _, s := range slots {
			text.WriteString(f.text[at:s.from] + doubleQuote(s.value, false) + s.keep)
			at = s.to
		}
		got, err := (&File{text: text.String() + f.text[at:]}).yaml()
		return err != nil || !slices.EqualFunc(got, scalars, func(a, b scalar) bool {
			return a.value == b.value && a.key == b.key && a.isKey == b.isKey
		})
	}
	if !breaks(f.slots) {
		return nil
	}
	first := sort.Search(len(f.slots)-1, func(i int) bool { return breaks(f.slots[:i+1]) })
	return fmt.Errorf("%s: %w", f.where(f.slots[first].from), errRange)
}

func (f *File) where(offset int) string {
	before := f.text[:min(offset, len(f.text))]
	breaks := strings.Count(before, "\n") + strings.Count(before, "\r") - strings.Count(before, "\r\n")
	return fmt.Sprintf("%s:%d", f.path, 1+breaks)
}

var (
	// resolver matches a call of Hizo's OmegaConf resolvers, which the command resolves itself.
	resolver = lazyregexp.New(`\$\{hizo(\.\w+)?:[^/}][^}]*\}`)
	// strayResolver does not match ${hizo:KEY}, with which an INI file can refer to its section [hizo].
	strayResolver = lazyregexp.New(`\$\{hizo(\.\w+)?:[^}]*(/|v1:)`)
	assigned      = lazyregexp.New(`^(\w+)=(hizo:v1:[\w-]*)$`)
	// braced matches a part of a composition. The groups are the name of an encrypted variable, the
	// reference or ciphertext, and the quoting.
	braced = lazyregexp.New(`\{(?:(\w+)=)?(hizo(?:://|-lease://|:v1:)[^{}|]*)(\|[^{}]*)?\}`)
)

// add adds a slot for s if it has anything to resolve.
func (f *File) add(s scalar) error {
	if f.hasStrayResolver(s.value) {
		return errors.New("OmegaConf does not read this format, so ${hizo:…} would stay unresolved: " +
			"write {hizo://VAULT/PATH#FIELD} or {NAME=hizo:v1:…}, without a $")
	}
	// ${hizo:v1:…} only looks like a call of a resolver.
	if !values.Wanted(resolver().ReplaceAllString(s.value, "")) && !strings.Contains(s.value, "${"+encryptedvar.Prefix) {
		return nil
	}
	if s.tagged {
		return errors.New("a YAML tag could change the value or show it in an error: remove the tag")
	}
	if s.isKey {
		return errors.New("a reference or an encrypted variable must be in a string value: put the whole value in quotes")
	}
	out := slot{scalar: s, literals: []string{"", ""}}
	var parts [][2]string               // variable and text
	whole := strings.TrimSpace(s.value) // a YAML block ends with a line break
	switch m := assigned().FindStringSubmatch(whole); {
	case m != nil:
		out.literals[0], parts = m[1]+"=", [][2]string{{m[1], m[2]}}
	case encryptedvar.Is(whole) || name.HasReference(whole) && !name.IsComposition(whole):
		parts = [][2]string{{"", whole}}
	default:
		var err error
		if parts, err = out.compose(); err != nil {
			return err
		}
		if f.format.interpolates(out.literals) {
			return errors.New("inside of an interpolation, the value would be parsed: " +
				"give it a key of its own, and refer to that key")
		}
	}
	for _, p := range parts {
		variable, text := p[0], p[1]
		if encryptedvar.Is(text) && variable == "" {
			variable = varfile.VariableOf(s.key)
		}
		if _, err := name.Variable(variable); err != nil && encryptedvar.Is(text) {
			return errors.New(`the key is not the name of a variable: write "{NAME=hizo:v1:…}"`)
		}
		want, err := values.ParseWant(variable, text)
		if err != nil {
			return err
		}
		at := s.from + max(0, strings.Index(f.text[s.from:s.to], text))
		out.uses = append(out.uses, Use{Want: want, Text: text, Where: f.where(at)})
	}
	f.slots, f.Uses = append(f.slots, out), append(f.Uses, out.uses...)
	return nil
}

// placeholder replaces each part of a composition for name.ParseComposition, which chooses the
// escaping but accepts no encrypted variables.
const placeholder = "{hizo://vault/path#field${3}}"

// compose splits the slot's value at the parts in braces, and returns their variables and texts.
func (s *slot) compose() (parts [][2]string, _ error) {
	s.literals = braced().Split(s.value, -1)
	if strings.Contains(strings.Join(s.literals, " "), encryptedvar.Prefix) {
		return nil, errors.New("inside of a text, write an encrypted variable as {NAME=hizo:v1:…}")
	}
	for _, m := range braced().FindAllStringSubmatch(s.value, -1) {
		if m[1] != "" && !encryptedvar.Is(m[2]) {
			return nil, errors.New("only an encrypted variable takes a name: write {hizo://VAULT/PATH#FIELD}")
		}
		if m[3] != "" && name.Quotings[m[3][1:]] == nil {
			return nil, errors.New("unknown quoting: use url, json, libpq, pgpass, shell or raw")
		}
		parts = append(parts, [2]string{m[1], m[2]})
	}
	c, err := name.ParseComposition(braced().ReplaceAllString(s.value, placeholder))
	s.composition = &c
	return parts, err
}

// Render returns the file with the values that `get` returns. It fails if the format cannot hold a
// value. Its errors start with path and line, and never contain a value.
func (f *File) Render(get func(Use) ([]byte, bool)) ([]byte, error) {
	var out []byte
	at := 0
	for _, s := range f.slots {
		text, inserted, err := s.fill(get)
		// OmegaConf 2.4 removes a backslash before ???, and 2.3 does not.
		if err == nil && f.format == OmegaConf && strings.TrimLeft(text, `\`) == "???" {
			err = errors.New("OmegaConf would take the value for a missing one: pass it with --env")
		}
		if err == nil {
			text, err = f.format.quote(s.scalar, text, inserted)
		}
		if err != nil {
			clear(out)
			return nil, fmt.Errorf("%s: %w", f.where(s.from), err)
		}
		out, at = append(out, f.text[at:s.from]+text+s.keep...), s.to
	}
	return append(out, f.text[at:]...), nil
}

// fill returns the slot's new value. For each of its bytes, `inserted` tells whether the byte comes
// from a secret and not from the file.
func (s *slot) fill(get func(Use) ([]byte, bool)) (text string, inserted []bool, _ error) {
	add := func(piece string, secret bool) {
		text += piece
		for range len(piece) {
			inserted = append(inserted, secret)
		}
	}
	add(s.literals[0], false)
	for i, use := range s.uses {
		value, ok := get(use)
		if !ok {
			return "", nil, errors.New("the value is not available")
		}
		if c := s.composition; c != nil {
			// Fill only this part, and cut off the text around it.
			filled, err := name.Composition{Text: c.Text, Parts: c.Parts[i : i+1]}.Fill([][]byte{value})
			if err != nil {
				return "", nil, errors.Unwrap(err) // the outer error names the placeholder
			}
			at := braced().FindAllStringIndex(c.Text, -1)[i]
			value = filled[at[0] : len(filled)-len(c.Text[at[1]:])]
		}
		add(string(value), true)
		add(s.literals[i+1], false)
	}
	if !utf8.ValidString(text) {
		return "", nil, errors.New("the value is not UTF-8 text: pass it with --secret-file")
	}
	return text, inserted, nil
}
