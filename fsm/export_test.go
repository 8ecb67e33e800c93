package fsm

// Kinds is the table of commands, for tests outside this package.
func Kinds() []Kind { return kinds }

// VersionFingerprint is what a version keeps of the request that stored it.
func (s *Store) VersionFingerprint(vault, path string, number uint32) []byte {
	v, _ := read[storedVersion](s, objVersion(vault, path, number))
	return v.Fingerprint
}
