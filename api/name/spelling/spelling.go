// Package spelling lists the encodings in which a secret value may appear in output, so that they
// can be masked or searched for.
package spelling

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"net/url"
	"strconv"

	"github.com/hizo/hizo/api/name"
)

// MinLen is the minimum length, in bytes, that a line or an encoding of a secret must have to be
// masked. Without this minimum, a JSON secret with the line "}" would cause every "}" in the output
// to be masked.
const MinLen = 4

// Form is a value in one encoding.
type Form struct {
	Encoding string // "escaped", "URL", "hex" or "base64"
	Bytes    []byte
}

// Whole returns the encodings of the whole value. Forms may repeat, equal v, or be shorter than
// MinLen. The caller must clear them after use.
func Whole(v []byte) []Form {
	var out []Form
	add := func(encoding string, forms ...[]byte) {
		for _, form := range forms {
			out = append(out, Form{encoding, form})
		}
	}
	add("escaped", bytes.ReplaceAll(v, []byte("\n"), []byte("\r\n")))
	add("escaped", bytes.ReplaceAll(v, []byte("'"), []byte("''"))) // single quotes in YAML and SQL
	add("URL", []byte(url.QueryEscape(string(v))), []byte(url.PathEscape(string(v))))
	add("hex", []byte(hex.EncodeToString(v)), bytes.ToUpper([]byte(hex.EncodeToString(v))))
	add("base64", base64Forms(v)...)
	// Add the escaped forms that the value has when it is substituted into a template.
	if quoted, err := name.Quotings["url"](nil, v); err == nil {
		add("URL", quoted)
	}
	if quoted, err := name.Quotings["pgpass"](nil, v); err == nil {
		add("escaped", quoted)
	}
	for _, quoting := range []string{"libpq", "shell", "json"} {
		if quoted, err := name.Quotings[quoting](nil, v); err == nil {
			add("escaped", quoted[1:len(quoted)-1])
		}
	}
	if quoted, err := json.Marshal(string(v)); err == nil { // never fails for a string
		add("escaped", quoted[1:len(quoted)-1])
	}
	plain := bytes.NewBuffer(nil)
	e := json.NewEncoder(plain)
	e.SetEscapeHTML(false)
	if err := e.Encode(string(v)); err == nil {
		quoted := bytes.TrimSuffix(plain.Bytes(), []byte("\n"))
		quoted = quoted[1 : len(quoted)-1]
		add("escaped", quoted, bytes.ReplaceAll(quoted, []byte("/"), []byte(`\/`))) // as pandas and ujson do
	}
	quoted := strconv.AppendQuote(nil, string(v))
	add("escaped", quoted[1:len(quoted)-1])
	return out
}

// Of returns the other forms in which a value may appear: those of Whole, and its lines. The caller
// must clear them after use.
func Of(v []byte) [][]byte {
	var out [][]byte
	for _, form := range Whole(v) {
		out = append(out, form.Bytes)
	}
	if bytes.ContainsAny(v, "\r\n") {
		for line := range bytes.FieldsFuncSeq(v, func(r rune) bool { return r == '\n' || r == '\r' }) {
			out = append(out, bytes.Clone(bytes.TrimSpace(line)))
			if line := bytes.TrimSpace(line); len(line) >= MinLen {
				out = append(out, base64Forms(line)...)
			}
		}
	}
	return out
}

// base64Forms returns v in standard and URL-safe base64, with and without padding. If v is part of
// a longer text, such as "user:password", its encoding depends on its offset modulo 3. The result
// covers all three offsets.
func base64Forms(v []byte) [][]byte {
	var out [][]byte
	for _, e := range []*base64.Encoding{base64.StdEncoding, base64.URLEncoding} {
		out = append(out, e.AppendEncode(nil, v))
		for shift := range 3 {
			padded := append(make([]byte, shift), v...)
			text := e.WithPadding(base64.NoPadding).AppendEncode(nil, padded)
			clear(padded)
			// Each base64 character encodes 6 bits. Omit the first and last character if they
			// include bits of the surrounding text.
			first, last := (shift*8+5)/6, (shift+len(v))*8/6
			if first < last {
				out = append(out, bytes.Clone(text[first:last]))
			}
			clear(text)
		}
	}
	return out
}
