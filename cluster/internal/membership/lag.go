package membership

import (
	"time"
)

// maxLagSamples is how many samples a Lag keeps.
const maxLagSamples = 64

// Lag measures a node's replication lag as a duration: the time since the leader applied the first
// entry that the node still lacks. The number of missing entries would be a misleading measure,
// because it depends on the write rate.
type Lag struct {
	waiting []lagSample // samples whose index the node has not applied yet, oldest first
}

type lagSample struct {
	at    time.Time
	index uint64 // Raft index that the leader had applied
}

// Record adds a sample. The `leader` and `applied` arguments are the Raft indexes that the leader
// and the lagging node had applied at the given time.
func (l *Lag) Record(at time.Time, leader, applied uint64) {
	l.dropReached(applied)
	switch {
	case leader <= applied:
	case len(l.waiting) == maxLagSamples:
		// Keep the oldest samples, which determine the lag, and overwrite the newest sample.
		l.waiting[maxLagSamples-1].index = leader
	default:
		l.waiting = append(l.waiting, lagSample{at, leader})
	}
}

// Behind returns the lag of a node with the given applied index, or 0 if it is caught up.
func (l *Lag) Behind(applied uint64, now time.Time) time.Duration {
	l.dropReached(applied)
	if len(l.waiting) == 0 {
		return 0
	}
	return max(0, now.Sub(l.waiting[0].at))
}

// dropReached deletes the samples whose index the node has applied.
func (l *Lag) dropReached(applied uint64) {
	done := 0
	for done < len(l.waiting) && l.waiting[done].index <= applied {
		done++
	}
	l.waiting = append(l.waiting[:0], l.waiting[done:]...)
}
