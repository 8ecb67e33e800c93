package kv

import (
	"bytes"
	"encoding/json"

	"github.com/hizo/hizo/api/vaultapi/wire"
)

// merge applies a JSON merge patch to target (RFC 7396, section 2). patch must be valid JSON. A
// target that is not a JSON object counts as an empty one.
//
// Each input is decoded once and the result is encoded once, so the cost is linear in their size,
// however deeply they are nested.
func merge(target, patch []byte) []byte {
	changes, ok := newTreeDecoder(patch).decode(nil).(tree)
	if !ok {
		return patch
	}
	var old any
	if json.Valid(target) {
		old = newTreeDecoder(target).decode(changes)
	}
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(mergeTree(old, changes)) // cannot fail: all leaves are valid JSON
	return text.Bytes()
}

// tree is a decoded JSON object. Each member is a tree or a json.RawMessage, so numbers, strings
// and arrays keep their exact text.
type tree map[string]any

// mergeTree applies patch to target, in place if target is a tree, and returns the result.
func mergeTree(target any, patch tree) tree {
	merged, ok := target.(tree)
	if !ok {
		merged = tree{}
	}
	for key, value := range patch {
		if nested, ok := value.(tree); ok {
			merged[key] = mergeTree(merged[key], nested)
		} else if wire.IsNull(value.(json.RawMessage)) {
			delete(merged, key)
		} else {
			merged[key] = value
		}
	}
	return merged
}

// treeDecoder decodes a JSON text that is known to be valid, so it ignores errors.
type treeDecoder struct {
	*json.Decoder
	text []byte
}

func newTreeDecoder(text []byte) treeDecoder {
	return treeDecoder{json.NewDecoder(bytes.NewReader(text)), text}
}

// decode returns the next value: a tree for an object, and otherwise a json.RawMessage. If `patch`
// is not nil, decode expands only the nested objects that are also objects in `patch`.
func (d treeDecoder) decode(patch tree) any {
	if next := bytes.TrimLeft(d.text[d.InputOffset():], ": \t\r\n"); !bytes.HasPrefix(next, []byte("{")) {
		return d.decodeRaw()
	}
	members := tree{}
	_, _ = d.Token() // opening brace
	for d.More() {
		token, _ := d.Token()
		key := token.(string)
		if nested, ok := patch[key].(tree); ok || patch == nil {
			members[key] = d.decode(nested)
		} else {
			members[key] = d.decodeRaw()
		}
	}
	_, _ = d.Token() // closing brace
	return members
}

func (d treeDecoder) decodeRaw() (value json.RawMessage) {
	_ = d.Decode(&value)
	return value
}
