package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark returns the name of the marker for a field. A marker is an extra, empty entry in a
// secret's map of fields. Its presence means that the field holds JSON instead of text: 5432
// instead of "5432". A marker's name cannot collide with a valid field name. Markers are encrypted
// together with the fields.
func JSONMark(field string) string { return jsonMark + field }

// TakeJSONMarks removes the JSONMark entries from a value, and returns the sorted names of the
// marked fields.
func TakeJSONMarks(value map[string]secret.Bytes) (fields []string) {
	for entry := range value {
		if field, ok := strings.CutPrefix(entry, jsonMark); ok {
			delete(value, entry)
			// skip a leftover marker whose field was removed when the secret was rotated
			if _, exists := value[field]; exists {
				fields = append(fields, field)
			}
		}
	}
	slices.Sort(fields)
	return fields
}
