package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark returns the name of a field's JSON marker. The marker says that the field holds JSON,
// such as the number 5432, instead of text. It is stored as an extra, empty field of the secret,
// under a name that no real field can have.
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
