// Package secretfile reads and writes files that hold whole secrets: .env, JSON, YAML,
// Kubernetes manifests, and the exports of other tools.
//
// A single secret is a JSON object. Several secrets are an object that maps paths to such objects:
//
//	{"TOKEN": "text", "PORT": 5432, "KEY": {"$base64": "/wA="}}
//	{"$secrets": {"app": {"TOKEN": "text"}, "db/main": {"password": "text"}}}
//
// {"$json": VALUE} is read as the literal JSON value VALUE. Use it to escape an object that has the
// key "$base64", "$secrets" or "$json".
//
// Errors never contain a secret value. Errors from the JSON and YAML libraries may quote the input,
// so this package reports only the position of such an error.
package secretfile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/hizo/hizo/api/dotenv"
)

// Secret is the content of one secret version.
type Secret struct {
	Fields map[string][]byte
	// JSON holds the sorted names of the fields whose values are non-string JSON, such as numbers
	// or objects. In such a field, an empty value stands for null.
	JSON []string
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
		// a field marked as JSON can hold plain text after a rotation has replaced its value
		case !isJSON || !json.Valid(value):
			out[field] = string(value)
		case has(value, "$base64") || has(value, "$json"):
			out[field] = map[string]json.RawMessage{"$json": value}
		default:
			out[field] = json.RawMessage(value)
		}
	}
	return marshal(out)
}

// Marshal encodes secrets as compact JSON that Parse can read back. The map keys are paths, as in
// File.Secrets.
func Marshal(secrets map[string]Secret) []byte {
	objects := map[string]json.RawMessage{}
	for path, s := range secrets {
		objects[path] = s.Object()
	}
	// Write a single secret without the "$secrets" wrapper, provided that Parse reads the bare
	// object as plain JSON. Parse might otherwise mistake it for another tool's export.
	if one := objects[""]; len(objects) == 1 && one != nil {
		if f, err := (Source{}).Parse(one); err == nil && f.Format == "json" {
			return one
		}
	}
	return marshal(map[string]any{"$secrets": objects})
}

// marshal encodes v as JSON. The value must be a string, valid JSON, or a map of those types, so
// that encoding cannot fail.
func marshal(v any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	_ = e.Encode(v)
	return bytes.TrimSpace(b.Bytes())
}

// Dotenv returns the secret as a .env file. The JSON types of the fields are lost. Dotenv also
// returns the names of the fields that python-dotenv, Docker Compose or bash would parse
// differently. It returns an error if a field is binary.
func (s Secret) Dotenv() (text []byte, notPortable []string, _ error) {
	for _, field := range s.Names() {
		line, portable, err := dotenv.Format(field, string(s.Fields[field]))
		if err != nil {
			return nil, nil, fmt.Errorf("a .env file can't hold the value of the field %s: use JSON", field)
		}
		if text = append(text, line...); !portable {
			notPortable = append(notPortable, field)
		}
	}
	return text, notPortable, nil
}

// NotLiteral returns the names of the fields whose values look like a reference or ciphertext. When
// Hizo reads such a value from a .env file, it resolves or rejects the value instead of using it
// literally. Quoting does not prevent that.
func (s Secret) NotLiteral() []string {
	return slices.DeleteFunc(s.Names(), func(field string) bool {
		one := Secret{Fields: map[string][]byte{field: s.Fields[field]}}
		line, _, _ := one.Dotenv()
		defer clear(line)
		_, err := Source{}.checkSecret(one)
		return err == nil && Source{}.CheckFile(line) == nil
	})
}
