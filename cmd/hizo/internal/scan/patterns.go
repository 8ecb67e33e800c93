package scan

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/hizo/hizo/api/name/spelling"
	"github.com/hizo/hizo/cmd/hizo/internal/mask"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

const (
	// minLen is the length, in bytes, of the shortest value that is searched.
	minLen = 8
	// fragmentLen is the length of the first and last bytes of a token, which are searched on their
	// own. If a page border or a line break cuts a token of twice that length, one of them stays whole.
	fragmentLen = 16
	// maxDerivation limits how often a value is taken apart.
	maxDerivation = 3
)

var (
	// settingName matches the names of fields that describe an account, a server or a setting.
	settingName = lazyregexp.New(`(?i)(^|[_.-])((user|host|db)?name|user|hosts?|port|database|db|schema|region|` +
		`(key|client|project|account|tenant)_?id|bucket|project|entity|email|domain|env|environment|level|mode|` +
		`model|version|dir|path|home|tz|timezone)$`)
	// plainURL matches a URL without a user and a query.
	plainURL = lazyregexp.New(`^[a-z][a-z0-9+.-]*://[^\s@?#]*$`)
	// sharedPrefix matches the start that a provider's tokens have in common: the fixed headers of
	// PyPI tokens, AWS session tokens and DER keys, the header and claims of a JWT, or words such as
	// "sk-ant-api03-".
	sharedPrefix = lazyregexp.New(`^(pypi-Ag.{22}|(IQoJb3Jp|FwoGZXIv).{16}|M[CIH].{62}|eyJ[\w-]+\.[\w-]+\.|` +
		`(([a-z]+\d{0,2}|[A-Z]+|\d+)[-_.:]){1,4})`)
	base64Run = lazyregexp.New(`[\w+/-]{32,}`)
	longWord  = lazyregexp.New(`[A-Za-z0-9]{20}`)
)

// pattern is one spelling of a value, or of a part of it.
type pattern struct {
	bytes    []byte
	value    int
	encoding string
	partial  bool
	valueLen int // length of the whole value
	anchor   int // offset of the 8 bytes under which the matcher files the pattern
}

// skipReason returns why v is not searched, or "".
func skipReason(v Value) string {
	text := bytes.TrimSpace(v.Bytes)
	switch {
	case len(text) < minLen:
		return "shorter than 8 bytes"
	case len(mask.Parts(text)) > 0:
		return ""
	case settingName().MatchString(v.Name):
		return "the name is that of a setting"
	case plainURL().Match(text) && !looksRandom(text) && mask.Credentials(v.Name, string(text)) == nil:
		return "a URL without credentials"
	}
	return ""
}

// speller collects the distinct patterns of one value.
type speller struct {
	value    int
	seen     map[string]bool
	patterns []pattern
}

func patternsOf(value int, v []byte) []pattern {
	s := speller{value: value, seen: map[string]bool{}}
	s.derive(v, false, 0)
	for i := range s.patterns {
		s.patterns[i].valueLen = len(v)
	}
	return s.patterns
}

func (s *speller) add(b []byte, encoding string, partial bool) {
	if len(b) >= minLen && !s.seen[string(b)] {
		s.seen[string(b)] = true
		s.patterns = append(s.patterns, pattern{bytes: bytes.Clone(b), value: s.value, encoding: encoding, partial: partial})
	}
}

// derive adds the spellings of v and of those parts of v that are secret on their own.
func (s *speller) derive(v []byte, partial bool, depth int) {
	// A value that was read from a file often ends with a newline that its copies lack.
	if v = bytes.TrimSpace(v); len(v) < minLen || depth > maxDerivation {
		return
	}
	s.addSpellings(v, partial)
	parts := mask.Parts(v)
	for _, part := range parts {
		s.derive(part, true, depth+1)
	}
	switch {
	case (v[0] == '{' || v[0] == '[') && json.Valid(v):
	case bytes.ContainsAny(v, "\r\n"):
		s.addLines(v)
	case len(parts) > 0 || len(v) < 2*fragmentLen || bytes.ContainsAny(v, " \t") || bytes.Contains(v, []byte("://")):
	default:
		// The base64 of a key file starts and ends like that of every other key file.
		if text, err := base64.StdEncoding.AppendDecode(nil, v); err == nil && isText(text) {
			s.derive(text, true, depth+1)
		} else if token := v[len(sharedPrefix().Find(v)):]; looksRandom(token) || !isText(v) {
			s.addFragments(token, true)
		}
	}
}

func (s *speller) addSpellings(v []byte, partial bool) {
	s.add(v, "", partial)
	for _, form := range spelling.Whole(v) {
		s.add(form.Bytes, form.Encoding, partial)
		if form.Encoding == "escaped" { // pandas and ujson escape slashes.
			s.add(bytes.ReplaceAll(form.Bytes, []byte("/"), []byte(`\/`)), form.Encoding, partial)
		}
	}
	if !utf8.Valid(v) {
		return
	}
	xml := strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace(string(v))
	s.add([]byte(xml), "escaped", partial)
	var wide16, wide32, ascii []byte
	for _, r := range string(v) {
		wide32 = binary.LittleEndian.AppendUint32(wide32, uint32(r))
		for _, unit := range utf16.AppendRune(nil, r) {
			wide16 = binary.LittleEndian.AppendUint16(wide16, unit)
			if unit < utf8.RuneSelf {
				ascii = append(ascii, byte(unit))
			} else {
				ascii = fmt.Appendf(ascii, `\u%04x`, unit)
			}
		}
	}
	s.add(ascii, "escaped", partial) // as Python's json module writes it
	// Without the last zero byte, an ASCII value matches in both byte orders.
	s.add(bytes.TrimSuffix(wide16, []byte{0}), "UTF-16", partial)
	s.add(wide32, "UTF-32", partial)
}

// addLines adds the long runs of base64 in a value of several lines. It leaves out certificates,
// which are public, and the first line of a PEM block, which is nearly the same in all keys of a type.
func (s *speller) addLines(v []byte) {
	var first, public bool
	for line := range bytes.Lines(v) {
		if bytes.Contains(line, []byte("-----BEGIN ")) {
			first = true
			public = bytes.Contains(line, []byte("CERTIFICATE")) || bytes.Contains(line, []byte("PUBLIC KEY"))
		} else if bytes.Contains(line, []byte("-----END ")) {
			first, public = false, false
		}
		runs := base64Run().FindAll(line, -1)
		if first && len(runs) > 0 {
			// An Ed25519 key in PKCS #8 has no other line. Its header ends after 22 characters.
			if first = false; !bytes.HasPrefix(runs[0], []byte("MC4CAQAw")) {
				continue
			}
			runs[0] = runs[0][22:]
		}
		for _, run := range runs {
			if !public && looksRandom(run) {
				s.add(run, "", true)
				s.add(bytes.ReplaceAll(run, []byte("/"), []byte(`\/`)), "escaped", true)
				// A plain fragment could be part of the public key, and so of a certificate.
				s.addFragments(run[len(sharedPrefix().Find(run)):], false)
			}
		}
	}
}

// addFragments adds the start and the end of a token in base64, and as they are if plain is set.
func (s *speller) addFragments(token []byte, plain bool) {
	if len(token) < fragmentLen {
		return
	}
	for _, fragment := range [][]byte{token[:fragmentLen], token[len(token)-fragmentLen:]} {
		if distinctBytes(fragment) < 5 { // padding
			continue
		}
		if plain {
			s.add(fragment, "", true)
		}
		for _, form := range spelling.Whole(fragment) {
			if form.Encoding == "base64" && !bytes.HasSuffix(form.Bytes, []byte("=")) {
				s.add(form.Bytes, form.Encoding, true)
			}
		}
	}
}

// looksRandom distinguishes generated tokens from paths and names, whose fragments are in many files.
func looksRandom(b []byte) bool {
	changes := 0
	for i := 1; i < len(b); i++ {
		p, c := rune(b[i-1]), rune(b[i])
		if unicode.IsLower(p) && unicode.IsUpper(c) || unicode.IsLetter(p) && unicode.IsDigit(c) ||
			unicode.IsDigit(p) && unicode.IsLetter(c) {
			changes++
		}
	}
	return changes*6 >= len(b) || longWord().Match(b)
}

func isText(b []byte) bool {
	return utf8.Valid(b) && !bytes.ContainsFunc(b, func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) })
}

func distinctBytes(b []byte) int {
	n := 0
	for i, c := range b {
		if bytes.IndexByte(b[:i], c) < 0 {
			n++
		}
	}
	return n
}
