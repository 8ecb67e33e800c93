package rotations

import (
	"slices"
	"strconv"

	"github.com/hizo/hizo/api/web/internal/frame"
)

const minute, hour, day = frame.Minute, frame.Hour, frame.Day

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
