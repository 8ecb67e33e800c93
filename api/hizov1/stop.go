package hizov1

// MaxStopRotations is the maximum number of secrets that one StopIdentityRequest may ask to rotate.
const MaxStopRotations = 100

// RevokedByRotation reports whether rotating the secret would invalidate v, a value that a client
// received and that may still be valid.
func (v *ReceivedValue) RevokedByRotation() bool {
	// A value with an ID is a lease (dynamic credential), which rotating a secret never revokes.
	return v.GetRemedy() == "rotate" || v.GetRemedy() == "wait" && v.GetLast().GetId() == ""
}
