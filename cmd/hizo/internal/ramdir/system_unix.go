//go:build unix

package ramdir

import "syscall"

// detached keeps the signals of a terminal away from a process.
func detached() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }
