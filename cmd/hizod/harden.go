package main

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// hardenProcess keeps keys out of core dumps and away from other processes of this user. It
// runs before every command, because most read a PIN, a key or a share.
func hardenProcess() error {
	if err := unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{}); err != nil {
		return fmt.Errorf("switching core dumps off: %w", err)
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("switching ptrace and core dumps off: %w", err)
	}
	return nil
}

// lockMemory keeps keys out of swap, if the configuration asks for it.
func lockMemory(cfg *config.Config) error {
	if !cfg.MemoryLock {
		return nil
	}
	// MCL_ONFAULT locks each page on first use. Without it, the kernel would immediately allocate
	// all mapped memory, including unused stack space and memory that Go has released.
	switch err := unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT); {
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.ENOMEM):
		return fmt.Errorf("memory_lock: %w; grant CAP_IPC_LOCK or raise RLIMIT_MEMLOCK (systemd: LimitMEMLOCK=infinity), or set memory_lock: false", err)
	case err != nil:
		return fmt.Errorf("memory_lock: %w", err)
	}
	return nil
}
