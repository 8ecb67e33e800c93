package configfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

// The scanners in this file return the strings of a file in order. They never return a parser's
// error, which can quote the file.

const byteOrderMark = "\ufeff"

// start returns the offset of the first byte after the byte order mark, if there is one.
func (f *File) start() int { return len(f.text) - len(strings.TrimPrefix(f.text, byteOrderMark)) }

// keys tracks the innermost key in JSON and TOML. It has one element per open bracket, and one for
// the top level.
type keys []string

func (k *keys) current() *string { return &(*k)[len(*k)-1] }

func (k *keys) see(token string) {
	switch {
	case token == "[" || token == "{":
		*k = append(*k, *k.current())
	case (token == "]" || token == "}") && len(*k) > 1:
		*k = (*k)[:len(*k)-1]
	}
}

func (f *File) json() (out []scalar, _ error) {
	start := f.start()
	d := json.NewDecoder(strings.NewReader(f.text[start:]))
	d.UseNumber()
	for k := (keys{""}); ; {
		from := start + int(d.InputOffset())
		token, err := d.Token()
		to := start + int(d.InputOffset())
		if errors.Is(err, io.EOF) && len(k) == 1 {
			return out, nil
		}
		if err != nil {
			return nil, fmt.Errorf("%s: the file is not valid JSON", f.where(to))
		}
		switch token := token.(type) {
		case json.Delim:
			k.see(token.String())
		case string:
			isKey := strings.HasPrefix(strings.TrimSpace(f.text[to:]), ":")
			if isKey {
				*k.current() = token
			}
			from += strings.IndexByte(f.text[from:], '"')
			out = append(out, scalar{from: from, to: to, value: token, key: *k.current(), isKey: isKey})
		}
	}
}

var (
	// tomlToken matches a comment, one of the four kinds of strings, a bare word, or one character.
	tomlToken = lazyregexp.New(`#[^\n]*|"""(?s:\\.|[^\\])*?"{3,5}|'''(?s:.)*?'{3,5}|` +
		`"(?:\\.|[^\\"\n])*"|'[^'\n]*'|[\w:/-]+|\S`)
	tomlEscape = lazyregexp.New(`\\(?:[ \t]*\n[ \t\n]*|u\w{4}|U\w{8}|x\w{2}|.)`)
)

// toml splits the file into tokens. It checks the syntax only of strings.
func (f *File) toml() (out []scalar, _ error) {
	k, last, header := keys{""}, "", false
	for _, m := range tomlToken().FindAllStringIndex(f.text, -1) {
		token := f.text[m[0]:m[1]]
		if token[0] == '#' {
			continue
		}
		if token == "[" && len(k) == 1 {
			header = last != "="
		}
		k.see(token)
		header = header && len(k) > 1
		s := scalar{from: m[0], to: m[1], value: token, key: *k.current(), isKey: true}
		switch token[0] {
		case '=':
			*k.current() = last
		case '"', '\'':
			var ok bool
			if s.value, ok = unquoteTOML(token); !ok {
				return nil, fmt.Errorf("%s: the file is not valid TOML", f.where(m[0]))
			}
			next := strings.TrimLeft(f.text[m[1]:], " \t")
			s.isKey = header || strings.HasPrefix(next, "=") || strings.HasPrefix(next, ".")
		}
		if last = s.value; f.mentions(s.value) {
			out = append(out, s)
		}
	}
	return out, nil
}

func unquoteTOML(token string) (text string, ok bool) {
	switch {
	case len(token) < 2:
		return "", false
	case len(token) >= 6 && token[1] == token[0]:
		text = strings.TrimPrefix(strings.ReplaceAll(token[3:len(token)-3], "\r\n", "\n"), "\n")
	default:
		text = token[1 : len(token)-1]
	}
	if ok = true; token[0] == '\'' {
		return text, ok
	}
	text = tomlEscape().ReplaceAllStringFunc(text, func(escape string) string {
		switch {
		case strings.Contains(escape, "\n"):
			return ""
		case escape == `\e`:
			return "\x1b"
		}
		r, _, _, err := strconv.UnquoteChar(escape, '"')
		ok = ok && err == nil
		return string(r)
	})
	return text, ok
}

// iniLine matches a line as Python's open() splits them.
var iniLine = lazyregexp.New(`[^\r\n]*(?:\r\n|[\r\n]|$)`)

// ini follows Python's configparser with its default settings. Each line of a value is one scalar.
func (f *File) ini() (out []scalar, _ error) {
	at, key, keyIndent := f.start(), "", ""
	for _, line := range iniLine().FindAllString(f.text[at:], -1) {
		text := strings.TrimFunc(line, isSpace)
		indent := line[:len(line)-len(strings.TrimLeftFunc(line, isSpace))]
		s := scalar{to: at + len(indent) + len(text), value: text}
		at += len(line)
		switch i := strings.IndexAny(text, "=:"); {
		case text == "" || isComment(text):
			continue
		case key != "" && utf8.RuneCountInString(indent) > utf8.RuneCountInString(keyIndent):
			s.continues = true
		case text[0] == '[' || i < 0 || values.Wanted(text[:min(len(text), i+len(":v1:"))]):
			key, s.isKey = "", true
		default:
			key, keyIndent = strings.TrimFunc(text[:i], isSpace), indent
			s.value = strings.TrimLeftFunc(text[i+1:], isSpace)
		}
		s.from, s.key, s.indent = s.to-len(s.value), key, "\n"+keyIndent+"\t"
		if strings.HasSuffix(line, "\r\n") {
			s.indent = "\r" + s.indent
		}
		out = append(out, s)
	}
	return out, nil
}

var (
	yamlErrorLine = lazyregexp.New(`^yaml: line (\d+)`)
	yamlBreak     = lazyregexp.New(`\r\n|[\r\n\x{85}\x{2028}\x{2029}]`)
	// yamlProperties matches the anchor and the tag before a scalar, with any space and comments.
	yamlProperties = lazyregexp.New(`^(?:[&!]\S*\s+(?:#[^\r\n]*\s+)*)*`)
	yamlComment    = lazyregexp.New(`\s#[^\r\n]*`)
	// yamlBlockEnd matches the space after a block's last word, up to the last line with a tab, which
	// would be invalid outside of the block.
	yamlBlockEnd = lazyregexp.New(`^(?:[ \t\r\n]*\t)? *`)
	yamlQuoted   = lazyregexp.New(`^(?:"(?s:\\.|[^\\"])*"|'(?:''|[^'])*')`)
	yamlHeader   = lazyregexp.New(`^[|>][-+\d]*([^\r\n]*)`)
)

var errRange = errors.New("cannot replace this string: write it on one line, in quotes")

func isYAMLSpace(r rune) bool { return strings.ContainsRune(" \t\r\n\u0085\u2028\u2029", r) }

// yaml uses a port of libyaml, because it reads files as PyYAML does and reports exact columns. It
// sets the range only of the strings that may need replacing.
func (f *File) yaml() (out []scalar, _ error) {
	lines := []int{f.start()}
	for _, m := range yamlBreak().FindAllStringIndex(f.text, -1) {
		lines = append(lines, m[1])
	}
	var walk func(n *yaml.Node, key string, isKey bool) error
	walk = func(n *yaml.Node, key string, isKey bool) error {
		if n.Kind == yaml.ScalarNode {
			s := scalar{from: lines[min(n.Line, len(lines))-1], value: n.Value, key: key, isKey: isKey}
			if values.Wanted(n.Value) && !f.locate(n, &s) {
				return fmt.Errorf("%s:%d: %w", f.path, n.Line, errRange)
			}
			out = append(out, s)
		}
		for i, child := range n.Content {
			mapping := n.Kind == yaml.MappingNode
			if mapping {
				key = yamlKey(n, i)
			}
			if err := walk(child, key, isKey || mapping && i%2 == 0); err != nil {
				return err
			}
		}
		return nil
	}
	for d := yaml.NewDecoder(strings.NewReader(f.text)); ; {
		var document yaml.Node
		err := d.Decode(&document)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			line := "1"
			if m := yamlErrorLine().FindStringSubmatch(err.Error()); m != nil {
				line = m[1]
			}
			return nil, fmt.Errorf("%s:%s: the file is not valid YAML", f.path, line)
		}
		if err := walk(&document, "", false); err != nil {
			return nil, err
		}
	}
}

// yamlKey returns the key of mapping.Content[i]. In the Kubernetes form "name: NAME, value: VALUE",
// the key of VALUE is NAME.
func yamlKey(mapping *yaml.Node, i int) string {
	key := mapping.Content[i-i%2].Value
	for k := 0; key == "value" && k < len(mapping.Content); k += 2 {
		if mapping.Content[k].Value == "name" {
			return mapping.Content[k+1].Value
		}
	}
	return key
}

// locate sets the range of s, given the start of its line in s.from. It reports false if the file
// does not have the scalar where the parser says.
func (f *File) locate(n *yaml.Node, s *scalar) bool {
	for range n.Column - 1 {
		_, size := utf8.DecodeRuneInString(f.text[s.from:])
		s.from += size
	}
	properties := yamlProperties().FindString(f.text[s.from:])
	for p := range strings.FieldsSeq(yamlComment().ReplaceAllString(properties, "")) {
		s.tagged = s.tagged || p[0] == '!' && p != "!!str" // the parser drops the tag "!"
	}
	s.from += len(properties)
	rest := f.text[s.from:]
	if n.Style&(yaml.SingleQuotedStyle|yaml.DoubleQuotedStyle) != 0 {
		s.to = s.from + len(yamlQuoted().FindString(rest))
		return s.to > s.from
	}
	if m := yamlHeader().FindStringSubmatch(rest); m != nil {
		s.keep, rest = m[1], rest[len(m[0]):]
	}
	// Without quotes, the file and the value differ only in white space.
	for word := range strings.FieldsFuncSeq(n.Value, isYAMLSpace) {
		var ok bool
		if rest, ok = strings.CutPrefix(strings.TrimLeftFunc(rest, isYAMLSpace), word); !ok {
			return false
		}
	}
	if n.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0 {
		rest = rest[len(yamlBlockEnd().FindString(rest)):]
	}
	s.to = len(f.text) - len(rest)
	return true
}
