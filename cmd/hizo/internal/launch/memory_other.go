//go:build !linux

package launch

import (
	"errors"
	"os"
)

// HardenProcess does nothing on this system.
func HardenProcess() {}

// MemoryFile always fails on this system.
func MemoryFile(string, []byte, os.FileMode) (*os.File, error) {
	return nil, errors.New("files in memory exist on Linux only: use --env")
}

// DescriptorPath returns "" on this system.
func DescriptorPath(*os.File) string { return "" }
