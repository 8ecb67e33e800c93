package daemon

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// allowBackgroundWrites lets the calling goroutine write to the terminal while the process is a
// background job. Normally, if `stty tostop` is set, such a write suspends the whole process with
// SIGTTOU. The effect lasts until the goroutine calls undo.
func allowBackgroundWrites() (undo func()) {
	runtime.LockOSThread()
	var block, before unix.Sigset_t
	block.Val[0] = 1 << (unix.SIGTTOU - 1)
	err := unix.PthreadSigmask(unix.SIG_BLOCK, &block, &before)
	return func() {
		if err == nil {
			_ = unix.PthreadSigmask(unix.SIG_SETMASK, &before, nil)
		}
		runtime.UnlockOSThread()
	}
}
