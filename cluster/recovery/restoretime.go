package recovery

import (
	"errors"
	"fmt"
	"time"
)

// A restore sets cluster time from the clock of a single machine. If that clock were days ahead,
// all tokens and leases would expire irreversibly. If it were behind, they would all expire late.
// The clock is therefore compared with the newer of two timestamps: that of the backup, and that of
// the audit log checkpoint stored outside the cluster.

const (
	// maxClockAhead is how far the clock may be ahead of the backup or the checkpoint, whichever is
	// newer.
	maxClockAhead = 48 * time.Hour
	// maxClockBehind is how far the clock may be behind the backup or the checkpoint, whichever is
	// newer. It allows for clock skew.
	maxClockBehind = time.Minute
	// confirmedTimeTolerance is the maximum difference between this machine's clock and the time
	// that the operator read from another clock.
	confirmedTimeTolerance = 10 * time.Minute
)

// ErrRestoreTime means that a restore was rejected because this machine's clock may be wrong.
var ErrRestoreTime = errors.New("the backup was not restored, and nothing was changed: the clock may be wrong")

// RestoreTime is the time at which a restored cluster resumes.
type RestoreTime struct {
	Backup time.Time     // cluster time in the backup
	Clock  time.Time     // time on this machine's clock
	Age    time.Duration // Clock minus Backup; negative if this machine's clock is behind the backup
	Begins time.Time     // new cluster time: the later of Backup and Clock
}

// CheckRestoreTime checks that this machine's clock is plausible. It compares the clock with the
// backup's cluster time (Unix milliseconds) and with the optional external checkpoint. If the
// operator has supplied a time in the `confirmed` argument, the clock is compared only with that
// time. The error wraps ErrRestoreTime.
func CheckRestoreTime(clock time.Time, backup int64, head *Head, confirmed time.Time) (RestoreTime, error) {
	t := RestoreTime{
		Backup: time.UnixMilli(backup), Clock: clock, Age: clock.Sub(time.UnixMilli(backup)), Begins: clock,
	}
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
	case !confirmed.IsZero() && clock.Sub(confirmed).Abs() > confirmedTimeTolerance:
		return t, fmt.Errorf("%w. This machine's clock says %s, and --time says %s: set the clock", ErrRestoreTime,
			show(clock), show(confirmed))
	case !confirmed.IsZero():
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

// FormatDuration formats a long duration in whole minutes, hours or days.
func FormatDuration(d time.Duration) string {
	switch {
	case d < 2*time.Hour:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}
