package frame

import (
	"fmt"

	"github.com/hizo/hizo/api/display"
)

// Durations in seconds, as the API counts them.
const (
	Minute int64 = 60
	Hour         = 60 * Minute
	Day          = 24 * Hour
)

// largestUnit returns a duration as a count of the largest unit that divides it.
func largestUnit(seconds int64) (int64, string) {
	switch {
	case seconds == 0:
	case seconds%Day == 0:
		return seconds / Day, "day"
	case seconds%Hour == 0:
		return seconds / Hour, "hour"
	case seconds%Minute == 0:
		return seconds / Minute, "minute"
	}
	return seconds, "second"
}

// Duration returns a text such as "30 days".
func Duration(seconds int64) string {
	if seconds == 0 {
		return "None"
	}
	return display.Plural(largestUnit(seconds))
}

// DurationFlag returns a duration for the command line, such as "30d".
func DurationFlag(seconds int64) string {
	n, unit := largestUnit(seconds)
	return fmt.Sprintf("%d%.1s", n, unit)
}

// Interval returns a text such as "Daily" or "Every 30 days".
func Interval(seconds int64) string {
	switch seconds {
	case Hour:
		return "Hourly"
	case Day:
		return "Daily"
	case 7 * Day:
		return "Weekly"
	}
	return "Every " + Duration(seconds)
}
