//go:build unix

package ramdir

import "syscall"

// detached returns process attributes that shield a process from terminal signals.
func detached() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }
