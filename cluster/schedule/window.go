package schedule

import (
	"fmt"
	"strings"
	"time"
)

// window is a weekly time window in which a schedule may run. start and end are in minutes since
// midnight of the day on which the window opens.
type window struct {
	days       [7]bool // weekdays on which the window opens, Sunday first
	start, end int
}

const day = 24 * 60

var weekdays = map[string]time.Weekday{
	"sun": time.Sunday, "mon": time.Monday, "tue": time.Tuesday, "wed": time.Wednesday, "thu": time.Thursday,
	"fri": time.Friday, "sat": time.Saturday,
}

func parseWindows(text string) ([]window, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	var list []window
	for part := range strings.SplitSeq(text, ";") {
		w, err := parseWindow(strings.Fields(part))
		if err != nil {
			return nil, fmt.Errorf(`%w: window %q: %w; write for example "Mon-Fri 02:00-05:00"`, ErrSpec, text, err)
		}
		list = append(list, w)
	}
	return list, nil
}

func parseWindow(words []string) (w window, err error) {
	switch len(words) {
	case 1:
		for d := range w.days {
			w.days[d] = true
		}
	case 2:
		if err := w.parseDays(words[0]); err != nil {
			return w, err
		}
	default:
		return w, fmt.Errorf("%q is not DAYS HH:MM-HH:MM", strings.Join(words, " "))
	}
	span := words[len(words)-1]
	from, to, ok := strings.Cut(span, "-")
	if !ok {
		return w, fmt.Errorf("%q is not HH:MM-HH:MM", span)
	}
	if w.start, err = parseMinutes(from); err != nil {
		return w, err
	}
	if w.end, err = parseMinutes(to); err != nil {
		return w, err
	}
	if w.start == w.end || w.start == day {
		return w, fmt.Errorf("%q has no length", span)
	}
	if w.end < w.start {
		w.end += day
	}
	return w, nil
}

func (w *window) parseDays(text string) error {
	for item := range strings.SplitSeq(text, ",") {
		from, to, ranged := strings.Cut(item, "-")
		if !ranged {
			to = from
		}
		first, ok1 := weekdays[strings.ToLower(from)]
		last, ok2 := weekdays[strings.ToLower(to)]
		if !ok1 || !ok2 {
			return fmt.Errorf("%q is not a day or days such as Mon-Fri", item)
		}
		for d := first; ; d = (d + 1) % 7 {
			w.days[d] = true
			if d == last {
				break
			}
		}
	}
	return nil
}

// parseMinutes returns the minutes from midnight until HH:MM. 24:00 is the end of the day.
func parseMinutes(text string) (int, error) {
	if text == "24:00" {
		return day, nil
	}
	t, err := time.Parse("15:04", text)
	if err != nil || len(text) != len("15:04") {
		return 0, fmt.Errorf("%q is not a time such as 02:00", text)
	}
	return t.Hour()*60 + t.Minute(), nil
}

// span returns the start and end time of w on the date of t. ok is false if w does not open on that
// date.
func (w *window) span(t time.Time, zone *time.Location) (from, to time.Time, ok bool) {
	if !w.days[t.Weekday()] {
		return from, to, false
	}
	at := func(minute int) time.Time {
		return fromWallClock(time.Date(t.Year(), t.Month(), t.Day(), 0, minute, 0, 0, time.UTC), zone)
	}
	from, to = at(w.start), at(w.end)
	return from, to, from.Before(to) // a daylight saving transition may skip the whole window
}

// InWindow reports whether t is inside a window. It is always true for a schedule without windows.
func (s *Schedule) InWindow(t time.Time) bool {
	if len(s.windows) == 0 {
		return true
	}
	wall := wallClock(t.In(s.zone))
	for i := range s.windows {
		for _, d := range []int{-1, 0} {
			from, to, ok := s.windows[i].span(wall.AddDate(0, 0, d), s.zone)
			if ok && !t.Before(from) && t.Before(to) {
				return true
			}
		}
	}
	return false
}

// nextWindow returns when the next window after t opens.
func (s *Schedule) nextWindow(t time.Time) (next time.Time, ok bool) {
	wall := wallClock(t.In(s.zone))
	for d := range 15 { // search two weeks, in case a daylight saving transition skips a window
		for i := range s.windows {
			from, _, has := s.windows[i].span(wall.AddDate(0, 0, d), s.zone)
			if has && from.After(t) && (!ok || from.Before(next)) {
				next, ok = from, true
			}
		}
		if ok {
			return next, ok
		}
	}
	return next, ok
}
