package ramdir

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// detached returns process attributes that shield a process from console events.
func detached() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.DETACHED_PROCESS}
}
