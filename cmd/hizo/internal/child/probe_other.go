//go:build unix && !linux

package child

import (
	"syscall"
	"time"
)

// signalProbe does nothing on this platform. It is needed only on Linux, where systemd and Slurm
// send a signal to every process of a job.
type signalProbe struct{}

func newSignalProbe() *signalProbe                      { return nil }
func (*signalProbe) saw(syscall.Signal, time.Time) bool { return false }
func (*signalProbe) close()                             {}
