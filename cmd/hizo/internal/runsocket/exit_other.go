//go:build unix && !linux

package runsocket

// awaitExit returns false, because only Linux has descriptors for processes.
func awaitExit(int) bool { return false }
