package ramdir

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// detached keeps the events of a console away from a process.
func detached() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.DETACHED_PROCESS}
}
