package membership

import (
	"time"
)

// maxLagSamples is how many samples a Lag keeps.
const maxLagSamples = 64

// Lag measures for how long a node has been behind its leader. It returns how long ago the leader reached the first state that
// the node has not reached. The number of missing entries would say less. If the cluster writes 20,000 records a second, a
// healthy node always misses some. If it writes one a minute, a node that misses one entry is a minute behind.
type Lag struct {
	waiting []lagSample // states that the node has not reached, oldest first
}

type lagSample struct {
	at    time.Time
	index uint64 // Raft index that the leader had applied
}

// Record adds a sample: the index that the leader had applied at a time, and the index that the node has applied now.
func (l *Lag) Record(at time.Time, leader, applied uint64) {
	l.dropReached(applied)
	switch {
	case leader <= applied:
	case len(l.waiting) == maxLagSamples:
		// Keep the oldest samples, which say how late the node is, and replace the newest.
		l.waiting[maxLagSamples-1].index = leader
	default:
		l.waiting = append(l.waiting, lagSample{at, leader})
	}
}

// Behind returns how long ago the leader reached the first state that the node has not reached, or 0 if there is none.
func (l *Lag) Behind(applied uint64, now time.Time) time.Duration {
	l.dropReached(applied)
	if len(l.waiting) == 0 {
		return 0
	}
	return max(0, now.Sub(l.waiting[0].at))
}

// dropReached deletes the samples that the node has reached.
func (l *Lag) dropReached(applied uint64) {
	done := 0
	for done < len(l.waiting) && l.waiting[done].index <= applied {
		done++
	}
	l.waiting = append(l.waiting[:0], l.waiting[done:]...)
}
