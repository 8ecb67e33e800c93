// Package schedule computes when a rotation is due next: after an interval, or by a cron expression
// in a time zone. A schedule may be limited to windows, such as the night. A Schedule has no clock:
// the caller passes the time.
//
// Daylight saving time: a cron expression with fixed hours runs exactly once on the day that the
// clocks change. If the change skips the scheduled time, the run happens right after the change. If
// the scheduled time occurs twice, only the first occurrence counts. An expression with * for the
// hour follows elapsed time instead.
package schedule

import (
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // embed the time zone database, which containers may lack

	"github.com/netresearch/go-cron"
)

// Limits for the interval, and for the length in bytes of each text field.
const (
	MinEvery = 10 * time.Second
	MaxEvery = 5 * 365 * 24 * time.Hour
	MaxText  = 256
)

// ErrSpec is wrapped by all errors about an invalid Spec.
var ErrSpec = errors.New("not a schedule")

// Spec is a schedule as users write it. Exactly one of Every and Cron is set.
type Spec struct {
	Every  time.Duration
	Cron   string // five fields of crontab(5), or @hourly, @daily, @weekly, @monthly, @yearly
	Zone   string // time zone of Cron and Window, for example Europe/Berlin; empty: UTC
	Window string // for example "Mon-Fri 02:00-05:00; Sat,Sun 00:00-24:00"; empty: always
}

// String describes the schedule for the audit log.
func (s Spec) String() string {
	text := "no schedule"
	if s.Every != 0 {
		text = "every " + s.Every.String()
	} else if s.Cron != "" {
		text = fmt.Sprintf("cron %q", s.Cron)
	}
	if s.Window != "" {
		text += fmt.Sprintf(" in %q", s.Window)
	}
	return strings.TrimSpace(text + " " + s.Zone)
}

// Schedule is a parsed Spec.
type Schedule struct {
	every   time.Duration
	cron    *cron.SpecSchedule
	hourly  bool
	zone    *time.Location
	windows []window
}

// Parse validates a Spec. Its errors wrap ErrSpec and suggest a correction.
func Parse(spec Spec) (*Schedule, error) {
	s := &Schedule{every: spec.Every, zone: time.UTC}
	if len(spec.Cron) > MaxText || len(spec.Zone) > MaxText || len(spec.Window) > MaxText {
		return nil, fmt.Errorf("%w: a schedule's texts have at most %d bytes each", ErrSpec, MaxText)
	}
	if spec.Zone != "" {
		zone, err := time.LoadLocation(spec.Zone)
		if err != nil || spec.Zone == "Local" {
			return nil, fmt.Errorf("%w: %q is not a time zone such as Europe/Berlin", ErrSpec, spec.Zone)
		}
		s.zone = zone
	}
	switch {
	case spec.Every != 0 && spec.Cron != "":
		return nil, fmt.Errorf("%w: give an interval or a cron expression, not both", ErrSpec)
	case spec.Cron != "":
		if err := s.parseCron(spec.Cron); err != nil {
			return nil, err
		}
	case spec.Every < MinEvery || spec.Every > MaxEvery:
		return nil, fmt.Errorf("%w: an interval is from %v to %v; write for example 24h", ErrSpec, MinEvery, MaxEvery)
	}
	var err error
	if s.windows, err = parseWindows(spec.Window); err != nil {
		return nil, err
	}
	if _, ok := s.Next(time.Unix(0, 0)); !ok {
		return nil, fmt.Errorf("%w: %q matches no date", ErrSpec, spec.Cron)
	}
	return s, nil
}

// parser reads the format of crontab(5). If an expression restricts both the day of the month and
// the day of the week, a day has to match only one of the two.
const parser = cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.Extended | cron.DowOrDom

// starBit is the bit that the cron library sets in a field that was written as *.
const starBit = 1 << 63

func (s *Schedule) parseCron(text string) error {
	wrong := func(why string) error {
		return fmt.Errorf(`%w: cron %q: %s; write for example "0 3 * * *", at three every night`, ErrSpec, text, why)
	}
	if strings.Contains(text, "=") {
		return wrong("give the time zone separately")
	}
	if strings.HasPrefix(text, "@every") {
		return wrong("give an interval separately")
	}
	p, err := cron.TryNewParser(parser)
	if err != nil {
		return err
	}
	parsed, err := p.Parse(text)
	if err != nil {
		return wrong(err.Error())
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return wrong("it names no times of day")
	}
	s.cron, s.hourly = spec, spec.Hour&starBit != 0
	s.cron.Location = time.UTC // nextIgnoringWindows explains why this is UTC
	if s.hourly {
		s.cron.Location = s.zone
	}
	return nil
}

// Next returns the first time later than `after` at which the schedule is due. If that time is
// outside the schedule's windows, Next returns the time at which the next window opens. ok is false
// if the schedule will not be due for years.
func (s *Schedule) Next(after time.Time) (next time.Time, ok bool) {
	if next, ok = s.nextIgnoringWindows(after); !ok || s.InWindow(next) {
		return next, ok
	}
	return s.nextWindow(next)
}

// nextIgnoringWindows is like Next, but ignores the schedule's time windows.
func (s *Schedule) nextIgnoringWindows(after time.Time) (time.Time, bool) {
	if s.cron == nil {
		return after.Add(s.every), true
	}
	if s.hourly {
		next := s.cron.Next(after)
		return next, !next.IsZero()
	}
	// The cron library mishandles some daylight saving transitions. So pass it the local wall clock
	// time as if it were UTC, which has no transitions. Then convert the result back to the
	// schedule's time zone with fromWallClock.
	wall := wallClock(after.In(s.zone))
	for {
		wall = s.cron.Next(wall)
		if wall.IsZero() {
			return wall, false
		}
		if at := fromWallClock(wall, s.zone); at.After(after) {
			return at, true
		}
	}
}

// wallClock returns a time in UTC that has the same date and time of day as t has in its own time
// zone.
func wallClock(t time.Time) time.Time {
	return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), time.UTC)
}

// fromWallClock returns the instant at which the clocks in a time zone show the given wall clock
// time. If they show it twice, it returns the first instant. If a daylight saving transition skips
// that time, it returns the instant of the transition.
func fromWallClock(wall time.Time, zone *time.Location) time.Time {
	t := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), wall.Second(),
		wall.Nanosecond(), zone)
	start, end := t.ZoneBounds()
	if wallClock(t).Equal(wall) {
		if !start.IsZero() {
			_, offset := start.Add(-1).Zone()
			if before := wall.Add(-time.Duration(offset) * time.Second); before.Before(start) {
				return before.In(zone)
			}
		}
		return t
	}
	// This wall clock time does not exist, because a daylight saving transition skips it. time.Date
	// may have returned a time on either side of the transition, so handle both cases.
	if wallClock(t).After(wall) {
		return start
	}
	return end
}
