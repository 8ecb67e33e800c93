package frame

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/name"
)

// ConfirmValue returns the value to store in a field. If the value has surrounding white space, it
// first returns a question, which the action must return as its outcome.
func (r *Request) ConfirmValue(field, value string) (string, *Outcome) {
	key, trimmed := "space."+field, strings.TrimSpace(value)
	switch {
	case trimmed == value, r.Answer(key) == "keep":
		return value, nil
	case r.Answer(key) == "trim":
		return trimmed, nil
	}
	return "", new(r.Ask(key, "The value of `"+field+"` starts or ends with white space, such as a line break.",
		Choice{"trim", "Remove white space"}, Choice{"keep", "Keep it"}))
}

// ConfirmField returns the name of the field to set. If the name is new, but nearly one of the
// existing names, it first returns a question, which the action must return as its outcome.
func (r *Request) ConfirmField(field string, existing []string) (string, *Outcome) {
	key, similar := "field."+field, SimilarField(field, existing)
	switch {
	case similar == "", r.Answer(key) == "new":
		return field, nil
	case r.Answer(key) == "existing":
		return similar, nil
	}
	return "", new(r.Ask(key, "`"+field+"` is a new field, but `"+similar+"` already exists.",
		Choice{"existing", "Change " + similar}, Choice{"new", "Add " + field}))
}

// SimilarField returns the existing name of which a new field's name may be a misspelling, or "".
// Names are similar if they differ in case, or by one edit per four characters, up to two.
func SimilarField(field string, existing []string) string {
	if slices.Contains(existing, field) {
		return ""
	}
	if near, edits := name.Nearest(field, existing); edits <= min(len(field)/4, 2) {
		return near[0]
	}
	return ""
}
