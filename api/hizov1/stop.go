package hizov1

// MaxStopRotations is how many secrets one StopIdentityRequest may name.
const MaxStopRotations = 100

// RevokedByRotation reports whether the value may still be valid, and rotating its secret would
// revoke it.
func (v *ReceivedValue) RevokedByRotation() bool {
	// a lease has an id, also through an upstream
	return v.GetRemedy() == "rotate" || v.GetRemedy() == "wait" && v.GetLast().GetId() == ""
}
