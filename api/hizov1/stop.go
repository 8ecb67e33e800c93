package hizov1

// MaxStopRotations is the maximum number of secrets that one StopIdentityRequest may ask to rotate.
const MaxStopRotations = 100

// RevokedByRotation reports whether the value may still be valid, and rotating its secret would
// revoke it.
func (v *ReceivedValue) RevokedByRotation() bool {
	// A value with an ID is a lease (dynamic credential), which rotating a secret never revokes.
	return v.GetRemedy() == "rotate" || v.GetRemedy() == "wait" && v.GetLast().GetId() == ""
}
