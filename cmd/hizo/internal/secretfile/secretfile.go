// Package secretfile reads and writes files that hold whole secrets: .env, JSON, YAML, and the
// exports of other tools.
//
// One secret is one object. Several are an object of such objects, by their paths:
//
//	{"TOKEN": "text", "PORT": 5432, "KEY": {"$base64": "/wA="}}
//	{"$secrets": {"app": {"TOKEN": "text"}, "db/main": {"password": "text"}}}
//
// {"$json": VALUE} is VALUE itself, for an object that could be mistaken for one of these forms.
//
// Errors never repeat a value. The errors of the JSON and YAML libraries do, so only their
// positions are passed on.
package secretfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hizo/hizo/cmd/hizo/internal/dotenv"
)

// Secret is the content of one version.
type Secret struct {
	Fields map[string][]byte
	JSON   []string // sorted names of the fields that are JSON other than a string; null has no bytes
}

// Names returns the sorted names of the fields.
func (s Secret) Names() []string { return slices.Sorted(maps.Keys(s.Fields)) }

// Equal reports whether names, values and types are the same.
func (s Secret) Equal(other Secret) bool {
	return maps.EqualFunc(s.Fields, other.Fields, bytes.Equal) && slices.Equal(s.JSON, other.JSON)
}

// Object returns the secret as a compact JSON object.
func (s Secret) Object() json.RawMessage {
	out := map[string]any{}
	for field, value := range s.Fields {
		isJSON := slices.Contains(s.JSON, field)
		switch {
		case !utf8.Valid(value):
			out[field] = map[string]string{"$base64": base64.StdEncoding.EncodeToString(value)}
		case isJSON && len(value) == 0:
			out[field] = nil
		case !isJSON || !json.Valid(value): // a rotation may have replaced a number
			out[field] = string(value)
		case has(value, "$base64") || has(value, "$json"):
			out[field] = map[string]json.RawMessage{"$json": value}
		default:
			out[field] = json.RawMessage(value)
		}
	}
	return marshal(out)
}

// Marshal returns compact JSON from which Parse gets the same secrets. The keys are as in
// File.Secrets.
func Marshal(secrets map[string]Secret) []byte {
	objects := map[string]json.RawMessage{}
	for path, s := range secrets {
		objects[path] = s.Object()
	}
	if one := objects[""]; len(objects) == 1 && one != nil && recognize(one) == "" {
		return one
	}
	return marshal(map[string]any{"$secrets": objects})
}

// marshal encodes strings, valid JSON, and maps of them. That can't fail.
func marshal(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return bytes.TrimSpace(b.Bytes())
}

// Dotenv returns the secret as a .env file, without its types. It is an error if a field can't be a
// variable.
func (s Secret) Dotenv() ([]byte, error) {
	escape := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`", "\r", `\r`)
	var out []byte
	for _, field := range s.Names() {
		switch value := s.Fields[field]; {
		case !dotenv.ValidName(field) || !utf8.Valid(value) || bytes.IndexByte(value, 0) >= 0:
			return nil, fmt.Errorf("a .env file can't hold the name or the value of the field %s: use JSON", field)
		case bytes.ContainsAny(value, "'\r"):
			out = fmt.Appendf(out, "%s=\"%s\"\n", field, escape.Replace(string(value)))
		default:
			out = fmt.Appendf(out, "%s='%s'\n", field, value)
		}
	}
	return out, nil
}
