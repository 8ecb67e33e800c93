//go:build unix && !linux

package child

import (
	"syscall"
	"time"
)

// witness is needed on Linux only, where systemd and Slurm signal every process of a job.
type witness struct{}

func newWitness() *witness                          { return nil }
func (*witness) saw(syscall.Signal, time.Time) bool { return false }
func (*witness) close()                             {}
