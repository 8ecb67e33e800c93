package cli

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/cmd/internal/timespan"
)

// Duration is a duration argument: 90m, 12h, 30d, 1d12h. A day has 24 hours.
type Duration time.Duration

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	n, err := timespan.Parse(string(text))
	*d = Duration(n)
	return err
}

// Seconds returns d in seconds. It rounds up, so that a short duration does not become 0, which
// many requests treat as "use the default".
func (d Duration) Seconds() int64 { return int64((time.Duration(d) + time.Second - 1) / time.Second) }

// Time is a command-line argument for a point in time, stored as Unix milliseconds. It accepts a
// date, a time, or a duration, which means that long ago.
type Time int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *Time) UnmarshalText(text []byte) (err error) {
	*m, err = parseTime(string(text), time.Now())
	return err
}

// parseTime parses a date, a time, or a duration before now. It returns 0 for an empty text. A date
// means the start of that day. Times without a zone are in UTC, like the times that hizo prints.
func parseTime(text string, now time.Time) (Time, error) {
	switch today := now.UTC().Truncate(24 * time.Hour); strings.ToLower(text) {
	case "":
		return 0, nil
	case "now":
		return Time(now.UnixMilli()), nil
	case "today":
		return Time(today.UnixMilli()), nil
	case "yesterday":
		return Time(today.AddDate(0, 0, -1).UnixMilli()), nil
	}
	for _, layout := range []string{
		time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04Z07:00", "2006-01-02T15:04", time.DateOnly,
	} {
		if t, err := time.Parse(layout, strings.Replace(text, " ", "T", 1)); err == nil {
			return Time(t.UnixMilli()), nil
		}
	}
	ago, err := timespan.Parse(strings.TrimSuffix(text, " ago"))
	if err != nil {
		return 0, fmt.Errorf("%q is neither a date (2026-01-31, today, yesterday), a time (2026-01-31T15:04:05Z) nor an age (90m, 12h, 7d)", text)
	}
	return Time(now.Add(-ago).UnixMilli()), nil
}

// Expiry is a command-line argument for an expiry date, stored as Unix seconds. It accepts a date, a
// time, or a duration, which means that long from now.
type Expiry int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (e *Expiry) UnmarshalText(text []byte) error {
	if ahead, err := timespan.Parse(string(text)); err == nil {
		*e = Expiry(time.Now().Add(ahead).Unix())
		return nil
	}
	at, err := parseTime(string(text), time.Now())
	if *e = Expiry(at / 1000); err != nil || *e <= 0 {
		// The error omits the text, which could be a value pasted by mistake.
		return errors.New("an expiry is a date (2027-06-30), a time (2027-06-30T15:04:05Z) or a duration from now (90d)")
	}
	return nil
}

// TimeRange holds the flags that limit a query to a period.
type TimeRange struct {
	Since Time `placeholder:"T" help:"Start of the period, in UTC. Accepts yesterday, a date (2026-01-31), a time (\"2026-01-31 15:04\") or an age (90m, 12h, 7d)."`
	Until Time `placeholder:"T" help:"End of the period, exclusive. A date means the start of that day."`
}

// FormatTime formats a Unix time in UTC. It returns "-" for 0.
func FormatTime(unix int64) string {
	if unix == 0 {
		return "-"
	}
	return time.Unix(unix, 0).UTC().Format("2006-01-02 15:04:05Z")
}

// FormatTimeMilli is FormatTime for Unix milliseconds.
func FormatTimeMilli(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05.000Z")
}

// FormatSeconds formats a number of seconds as a duration, such as 1h30m0s.
func FormatSeconds(seconds int64) string { return (time.Duration(seconds) * time.Second).String() }

// FormatDays is FormatSeconds for long periods: it formats whole days as 90d. It returns "-" for 0.
func FormatDays(seconds int64) string {
	const day = 24 * 3600
	switch {
	case seconds == 0:
		return "-"
	case seconds%day == 0:
		return fmt.Sprint(seconds/day, "d")
	}
	return FormatSeconds(seconds)
}
