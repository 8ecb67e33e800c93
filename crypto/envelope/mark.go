package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark returns the name of the marker entry for a field. If a value contains this empty entry,
// the field holds JSON instead of text: 5432 instead of "5432". The name cannot collide with a
// valid field name. Markers are encrypted with the value, like its field names.
func JSONMark(field string) string { return jsonMark + field }

// TakeJSONMarks removes the JSONMark entries from a value, and returns the sorted names of the
// marked fields.
func TakeJSONMarks(value map[string]secret.Bytes) (fields []string) {
	for entry := range value {
		if field, ok := strings.CutPrefix(entry, jsonMark); ok {
			delete(value, entry)
			if _, exists := value[field]; exists { // a rotation may have dropped the marked field
				fields = append(fields, field)
			}
		}
	}
	slices.Sort(fields)
	return fields
}
