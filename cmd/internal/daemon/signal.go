//go:build unix

package daemon

import (
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// HandleSignals calls `hangup` after each SIGHUP, one call at a time, for the life of the process.
// Afterwards only these signals affect the process:
//
//	INT, TERM         end it; the caller usually catches them to stop in an orderly way
//	QUIT, ABRT        end it with a dump of all goroutines
//	TSTP, TTIN, TTOU  suspend it until CONT (job control)
//	32, 33, 34        are reserved for C libraries on Linux, so a Go program cannot catch them
//
// No signal is set to "ignore", because child processes would inherit that setting.
func HandleSignals(hangup func()) {
	// Catch the fault signals, so that another process cannot crash the program by sending one. A
	// real fault still crashes the program. The Go runtime discards all remaining signals by
	// itself.
	faults := []os.Signal{unix.SIGILL, unix.SIGTRAP, unix.SIGBUS, unix.SIGFPE, unix.SIGSEGV, unix.SIGSYS}
	for _, name := range []string{"SIGSTKFLT", "SIGEMT"} { // each exists only on some systems
		if sig := unix.SignalNum(name); sig != 0 {
			faults = append(faults, sig)
		}
	}
	signal.Notify(make(chan os.Signal, 1), faults...)
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, unix.SIGHUP)
	go func() {
		for range hangups {
			hangup()
		}
	}()
}
