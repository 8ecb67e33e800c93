package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark returns the name of an empty entry that marks field as JSON instead of text: 5432
// instead of "5432". The name is not a valid field name. Marks are encrypted with the value, like
// the names of its fields.
func JSONMark(field string) string { return jsonMark + field }

// TakeJSONMarks removes the marks from a value, and returns the sorted names of the marked fields.
func TakeJSONMarks(value map[string]secret.Bytes) (fields []string) {
	for entry := range value {
		if field, ok := strings.CutPrefix(entry, jsonMark); ok {
			delete(value, entry)
			if _, exists := value[field]; exists { // a rotation may have left the field out
				fields = append(fields, field)
			}
		}
	}
	slices.Sort(fields)
	return fields
}
