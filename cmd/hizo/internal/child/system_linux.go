package child

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// withoutSIGTTOU runs f on a thread with SIGTTOU blocked.
func withoutSIGTTOU(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var block, before unix.Sigset_t
	// the signal set is a bit mask, and its first word holds at least signals 1 to 32
	block.Val[0] = 1 << (unix.SIGTTOU - 1)
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &block, &before); err == nil {
		defer func() { _ = unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil) }()
	}
	f()
}

// suspendKey returns the PTY's suspend key (normally ^Z), and reports whether the key is enabled.
// The argument can be the PTY's master side, because Linux then returns the slave side's settings.
func suspendKey(pty *os.File) (byte, bool) {
	t, err := unix.IoctlGetTermios(int(pty.Fd()), unix.TCGETS)
	if err != nil || t.Lflag&unix.ISIG == 0 {
		return 0, false
	}
	return t.Cc[unix.VSUSP], t.Cc[unix.VSUSP] != 0 // 0 means that the key is disabled (termios(3), _POSIX_VDISABLE)
}
