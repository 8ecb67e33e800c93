package recovery

import (
	"errors"
	"fmt"
	"time"
)

// At a restore, the clock of one machine decides the cluster time, because there are no other members to compare with. Cluster
// time never goes back. If the clock is days ahead, all tokens and leases expire. If it is behind, nothing expires until it has
// caught up. So the clock is compared with the times of the backup and of the checkpoint that was kept outside, which are in
// the past.

const (
	// maxClockAhead is how far the clock may be ahead of the newest known time.
	maxClockAhead = 48 * time.Hour
	// maxClockBehind is how far the clock may be behind it, because clocks differ.
	maxClockBehind = time.Minute
	// confirmedTimeTolerance is how far the time that the operator read from another clock may differ.
	confirmedTimeTolerance = 10 * time.Minute
)

// ErrRestoreTime refuses a restore, because the clock may be wrong.
var ErrRestoreTime = errors.New("the backup was not restored, and nothing was changed: the clock may be wrong")

// RestoreTime is the time at which a restored cluster goes on.
type RestoreTime struct {
	Backup time.Time     // cluster time in the backup
	Clock  time.Time     // of this machine
	Age    time.Duration // of the backup, by this clock; negative if the backup is newer than the clock
	Begins time.Time     // new cluster time: the later of the two
}

// CheckRestoreTime compares this machine's clock with the known times. said is the time that the operator read from another
// clock; it may be zero. If it agrees with this machine's clock, the clock is accepted.
func CheckRestoreTime(clock time.Time, backup int64, head *Head, said time.Time) (RestoreTime, error) {
	t := RestoreTime{Backup: time.UnixMilli(backup), Clock: clock, Age: clock.Sub(time.UnixMilli(backup)), Begins: clock}
	if t.Age < 0 {
		t.Begins = t.Backup
	}
	known, source := t.Backup, "the backup"
	if head != nil && head.Time > backup {
		known, source = time.UnixMilli(head.Time), "the checkpoint kept outside"
	}
	show := func(t time.Time) string { return t.UTC().Format(time.RFC3339) }
	ahead := clock.Sub(known)
	switch {
	case !said.IsZero() && clock.Sub(said).Abs() > confirmedTimeTolerance:
		return t, fmt.Errorf("%w. This machine's clock says %s, and --time says %s: set the clock", ErrRestoreTime, show(clock), show(said))
	case !said.IsZero():
		return t, nil
	case ahead < -maxClockBehind:
		return t, fmt.Errorf("%w. This machine's clock says %s, but %s was made later, at %s: set the clock. If the clock is right, because the "+
			"clocks of the old cluster were ahead, confirm it with the time that another clock shows (--time 2006-01-02T15:04Z). Nothing "+
			"expires until the clock has reached that later time", ErrRestoreTime, show(clock), source, show(known))
	case ahead > maxClockAhead:
		return t, fmt.Errorf("%w. This machine's clock says %s, which is %s after the newest known time (%s, of %s). If the clock is wrong, "+
			"tokens and leases expire too early: confirm it with the time that another clock shows (--time 2006-01-02T15:04Z)",
			ErrRestoreTime, show(clock), FormatDuration(ahead), show(known), source)
	}
	return t, nil
}

// FormatDuration returns a long duration in words.
func FormatDuration(d time.Duration) string {
	switch {
	case d < 2*time.Hour:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}
