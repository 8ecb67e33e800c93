package hizov1

import (
	"cmp"
	"strings"
)

// MaxStopRotations is the maximum number of secrets that one StopIdentityRequest may ask to rotate.
const MaxStopRotations = 100

// RevokedByRotation reports whether rotating the secret would invalidate v, a value that a client
// received and that may still be valid.
func (v *ReceivedValue) RevokedByRotation() bool {
	// A value with an ID is a lease (dynamic credential), which rotating a secret never revokes.
	return v.GetRemedy() == "rotate" || v.GetRemedy() == "wait" && v.GetLast().GetId() == "" && !v.IsIDToken()
}

// IsIDToken reports whether v is an ID token. Nothing revokes it, and its resource is a pipeline.
func (v *ReceivedValue) IsIDToken() bool {
	return v.GetLast().GetHow() == "open" && strings.HasPrefix(v.GetLast().GetField(), "id-token:")
}

// RotatedFields returns the fields of a secret that a rotation with this target and these options
// sets. It keeps all other fields.
func RotatedFields(target string, options map[string]string) []string {
	if target != "generated" && target != "command" {
		return []string{cmp.Or(options["password_field"], "password"), cmp.Or(options["username_field"], "username")}
	}
	field := cmp.Or(options["field"], "value")
	if options["key"] != "" {
		return []string{field, field + "_public"}
	}
	return []string{field}
}
