package overview

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

const (
	burstSize   = 10 // this many denials of one principal within burstWindow count as a burst
	burstWindow = 10 * time.Minute

	maxDeniedPrincipals = 50_000          // limits the memory of `denials` to about 10 MB
	denialsInterval     = 5 * time.Second // time between two background reads of the audit log
)

var errManyDenied = errors.New("too many principals were denied to count the denials of each")

// denials holds the recent denials of each principal. The audit log has no index of decisions, so
// every node follows the log in the background, and reads each record once.
type denials struct {
	turn chan struct{} // a semaphore of size 1 that guards the other fields, also during disk reads
	next uint64        // the first audit record that has not been read
	// times holds the cluster times of each principal's newest burstSize denials, oldest first.
	times   map[string][]int64
	dropped []int64 // like an entry of `times`, for all principals beyond maxDeniedPrincipals
}

func newDenials() *denials {
	return &denials{turn: make(chan struct{}, 1), times: map[string][]int64{}}
}

// Run follows the audit log until ctx is done, so that GetOverview has few records left to read.
func (s *Service) Run(ctx context.Context) {
	tick := time.NewTicker(denialsInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C: // GetOverview reports an error that persists
			store := s.cfg.Node.Store()
			_, _ = s.denials.bursts(ctx, ctx, store, store.Time())
		case <-ctx.Done():
			return
		}
	}
}

// bursts reads the new audit records. It returns the principals that have a burst of denials at the
// cluster time `now`, each with the time of the first of its newest burstSize denials. With an
// error, the result may be incomplete. If another call is reading, bursts waits for it until `wait`
// is done.
func (d *denials) bursts(ctx, wait context.Context, store *fsm.Store, now int64) (map[string]int64, error) {
	select {
	case d.turn <- struct{}{}:
		defer func() { <-d.turn }()
	case <-wait.Done():
		return nil, errPending
	}
	since := now - burstWindow.Milliseconds()
	// Records are later than the store's time only if a clock correction has set that time back.
	outside := func(at int64) bool { return at < since || at > store.Time() }
	d.dropped = slices.DeleteFunc(d.dropped, outside)
	for who, times := range d.times {
		if d.times[who] = slices.DeleteFunc(times, outside); len(d.times[who]) == 0 {
			delete(d.times, who)
		}
	}
	if err := d.read(ctx, store, since, outside); err != nil {
		return nil, err
	}
	found := map[string]int64{}
	for who, times := range d.times {
		if len(times) == burstSize {
			found[who] = times[0]
		}
	}
	if len(d.dropped) > 0 {
		return found, errManyDenied
	}
	return found, nil
}

// read adds the denials from record d.next on, except those whose time is outside the window that
// begins at `since`. After an error, the next call reads the whole window again.
func (d *denials) read(ctx context.Context, store *fsm.Store, since int64, outside func(int64) bool) error {
	if store.AuditSize() == d.next {
		return nil
	}
	spans, err := store.AuditSpans(since, 0)
	if err != nil || len(spans) == 0 {
		return err
	}
	denied := fsm.AuditQuery{Where: func(r fsm.AuditRecord) bool { return r.Decision == fsm.Denied }}
	for _, span := range spans { // there are several only after a clock correction
		span.From = max(span.From, d.next)
		for rec, err := range store.AuditFind(ctx, span, denied) {
			if err != nil {
				d.next, d.times, d.dropped = 0, map[string][]int64{}, nil
				return err
			}
			if !outside(rec.Time) {
				d.add(rec)
			}
		}
	}
	d.next = spans[0].To
	return nil
}

func (d *denials) add(rec fsm.AuditRecord) {
	newest := func(times []int64) []int64 {
		times = append(times, slices.Repeat([]int64{rec.Time}, int(min(max(1, rec.Count), burstSize)))...)
		slices.Sort(times)
		return slices.Clone(times[max(0, len(times)-burstSize):])
	}
	if times, ok := d.times[rec.Principal]; ok || len(d.times) < maxDeniedPrincipals {
		d.times[strings.Clone(rec.Principal)] = newest(times)
	} else {
		d.dropped = newest(d.dropped)
	}
}

// checkDenials finds the identities with many recent denials.
func (s *survey) checkDenials() error {
	// A client that leaves must not cancel the read, which would discard the counts.
	wait, cancel := context.WithTimeout(s.ctx, denialsInterval)
	defer cancel()
	bursts, err := s.denials.bursts(context.WithoutCancel(s.ctx), wait, s.Store, s.Now)
	for _, who := range slices.Sorted(maps.Keys(bursts)) {
		if !s.covers(fsm.VaultOfWorkload(who)) {
			continue
		}
		s.add(hizov1.DenialsBurst.Warning(who, fmt.Sprintf("Denied at least %d times within ten minutes.", burstSize),
			"hizo audit search --decision denied").Since(bursts[who]))
	}
	return err
}
