//go:build !linux

package replica

import (
	"errors"
	"io/fs"
	"os"
)

var errUnsupported = errors.New("the free space cannot be measured on this system")

func diskSpace(string) (free, total uint64, err error) { return 0, 0, errUnsupported }

func allocate(*os.File, uint64) error { return errUnsupported }

func allocated(fs.FileInfo) uint64 { return 0 }
