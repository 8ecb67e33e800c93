package rotations

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/hizo/hizo/api/web/internal/frame"
)

// Durations in seconds, as the API counts them.
const (
	minute int64 = 60
	hour         = 60 * minute
	day          = 24 * hour
)

// largestUnit returns a duration as a count of the largest unit that divides it.
func largestUnit(seconds int64) (int64, string) {
	switch {
	case seconds == 0:
	case seconds%day == 0:
		return seconds / day, "day"
	case seconds%hour == 0:
		return seconds / hour, "hour"
	case seconds%minute == 0:
		return seconds / minute, "minute"
	}
	return seconds, "second"
}

// formatDuration returns a text such as "30 days".
func formatDuration(seconds int64) string {
	if seconds == 0 {
		return "None"
	}
	return frame.Plural(largestUnit(seconds))
}

// durationFlag returns a duration for the command line, such as "30d".
func durationFlag(seconds int64) string {
	n, unit := largestUnit(seconds)
	return fmt.Sprintf("%d%.1s", n, unit)
}

// formatInterval returns a text such as "Daily" or "Every 30 days".
func formatInterval(seconds int64) string {
	switch seconds {
	case hour:
		return "Hourly"
	case day:
		return "Daily"
	case 7 * day:
		return "Weekly"
	}
	return "Every " + formatDuration(seconds)
}

// selectOption is the data of an <option> element.
type selectOption struct {
	Value, Label string
	Selected     bool
}

// durationOptions returns the common durations, and the selected one if it is not among them. A
// negative duration selects nothing.
func durationOptions(selected int64, format func(int64) string, common ...int64) (options []selectOption) {
	if selected >= 0 {
		common = append(common, selected)
	}
	slices.Sort(common)
	for _, d := range slices.Compact(common) {
		options = append(options, selectOption{strconv.FormatInt(d, 10), format(d), d == selected})
	}
	return options
}
