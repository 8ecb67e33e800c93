package logstore

import (
	"fmt"
	"sync/atomic"
	"time"
)

// StalledError means that a write to the Raft log exceeded its deadline. The process exits with
// this error.
type StalledError struct {
	Path  string
	What  string
	After time.Duration
}

func (e *StalledError) Error() string {
	return fmt.Sprintf("raft log %s: the disk did not finish a write (%s the log) within %s: this node stops so that another can lead; check the disk, then start it again", e.Path, e.What, e.After)
}

// guard runs a write, and exits the process once the write has hung for the deadline while
// Config.BlocksFailover was true. Other time does not count. So if all nodes' disks pause, as
// during a SAN failover, the leader waits, even if its own disk resumes a little later.
//
// Exiting lets another node take over. A leader whose disk hangs cannot step down, but keeps
// sending heartbeats (hashicorp/raft issues 503 and 666). Returning an error would be unsafe,
// because the hung write could still finish after newer writes.
//
// The deadline is measured as ten sleeps rather than one. If the whole process is
// paused (SIGSTOP, a frozen container), the pause then uses up at most one sleep, and is not
// mistaken for a hung disk.
func (s *Store) guard(what string, write func() error) error {
	const steps = 10
	var over atomic.Bool // set by whichever happens first: the write returns or the deadline passes
	timer := time.AfterFunc(s.deadline/steps, func() {
		for step, counted := 1, 1; counted < steps; step++ {
			if step == steps {
				s.log.Error("the disk has not finished a write: this node waits for it", "after", s.deadline)
			}
			next := time.After(s.deadline / steps)
			if s.cfg.BlocksFailover() {
				counted++
			}
			<-next
			if over.Load() {
				return
			}
		}
		if over.CompareAndSwap(false, true) {
			s.exit(&StalledError{Path: s.path, What: what, After: s.deadline})
		}
	})
	err := write()
	timer.Stop()
	if !over.CompareAndSwap(false, true) {
		select {} // block forever, because the process is exiting
	}
	return err
}

// fatal exits the process. It never returns, even if Config.Exit does.
func (s *Store) fatal(err error) {
	s.exit(err)
	select {}
}

func (s *Store) exit(err error) {
	s.log.Error("this node stops", "error", err)
	s.cfg.Exit(err)
}
