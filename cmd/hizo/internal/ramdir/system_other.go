//go:build !linux

package ramdir

import "os"

func executable() string {
	path, _ := os.Executable()
	return path
}

// inMemory always returns false, because only Linux has a tmpfs to detect.
func inMemory(string) bool { return false }
