package envelope

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

const jsonMark = "#json:"

// JSONMark names the empty entry of a value which says that a field is JSON and not text: 5432 and not "5432". No field can have
// such a name. The mark is encrypted with the value, as the names of the fields are.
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
