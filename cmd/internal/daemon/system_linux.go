package daemon

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// allowBackgroundWrites lets the calling goroutine write to the terminal from the background, until
// it calls the returned function. With `stty tostop`, such a write would otherwise suspend the whole
// process (SIGTTOU).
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
