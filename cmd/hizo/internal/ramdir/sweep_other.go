//go:build !linux

package ramdir

import "os"

func hold(path string) (string, *os.File, error) { return path, nil, nil }

// Sweep has nothing to remove: directories in memory exist on Linux only.
func Sweep(...string) error { return nil }
