//go:build unix && !linux

package child

import (
	"syscall"
	"time"
)

// signalProbe is needed on Linux only, where systemd and Slurm signal every process of a job.
type signalProbe struct{}

func newSignalProbe() *signalProbe                      { return nil }
func (*signalProbe) saw(syscall.Signal, time.Time) bool { return false }
func (*signalProbe) close()                             {}
