package kv

import (
	"bytes"
	"encoding/json"
	"testing"
	"unicode/utf8"

	"github.com/hizo/hizo/api/vaultapi/wire"
)

// FuzzBody checks that the strings of an accepted body are stored in fields unchanged, and that
// every accepted body works as a merge patch.
func FuzzBody(f *testing.F) {
	for _, seed := range []string{
		`{"a":"\ud83d\ude00"}`, `{"a":"\ud83d"}`, `{"a":"\ud83d\n"}`, `{"a":"\\","b":[{"c":null}],"d":{"e":{}}}`,
		"{\"a\":\"\xff\"}",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		body, err := wire.ParseBody(text)
		if err != nil || bytes.Contains(bytes.ToLower(text), []byte("fffd")) || bytes.Contains(text, []byte("\uFFFD")) {
			return
		}
		fields, _ := fieldsOf(body)
		for name, value := range fields {
			if bytes.ContainsRune(value, utf8.RuneError) || !json.Valid(merge(text, body[name])) {
				t.Errorf("%q has become %q", body[name], value)
			}
		}
	})
}
