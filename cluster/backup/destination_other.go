//go:build !linux

package backup

import "os"

func uncache(*os.File, int64) {}

func orphan(*os.File) bool { return false }
