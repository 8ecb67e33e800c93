package hizov1

import "strings"

// RevokesOldValue reports whether a rotation revokes the old value at a server. It does not if the
// target has no server, or is a webhook without the action "retire".
func (r *Rotation) RevokesOldValue() bool {
	switch actions := r.GetOptions()["actions"]; r.GetTarget() {
	case "generated":
		return false
	case "webhook":
		return strings.Trim(actions, ", ") == "" || strings.Contains(actions, "retire")
	}
	return true
}
