package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark returns the name of the marker for a secret's field. A marker is an extra, empty field
// in the secret. It indicates that the marked field holds JSON, such as the number 5432, instead of
// text. No real field can have a marker's name.
func JSONMark(field string) string { return jsonMark + field }

// TakeJSONMarks removes the JSONMark entries from a value, and returns the sorted names of the
// marked fields.
func TakeJSONMarks(value map[string]secret.Bytes) (fields []string) {
	for entry := range value {
		if field, ok := strings.CutPrefix(entry, jsonMark); ok {
			delete(value, entry)
			// A rotation can remove a field and leave its marker behind, so check that the field
			// exists.
			if _, exists := value[field]; exists {
				fields = append(fields, field)
			}
		}
	}
	slices.Sort(fields)
	return fields
}

// FieldNames returns the sorted names of a value's fields, without its JSONMark entries.
func FieldNames(value map[string]secret.Bytes) []string {
	names := make([]string, 0, len(value))
	for entry := range value {
		if !strings.HasPrefix(entry, jsonMark) {
			names = append(names, entry)
		}
	}
	slices.Sort(names)
	return names
}
