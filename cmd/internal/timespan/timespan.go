// Package timespan parses durations in the flags and configuration files of hizo and hizod.
package timespan

import (
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// Parse parses a duration such as 2w, 30d, 1d12h or 90m. It accepts the syntax of
// time.ParseDuration, optionally preceded by whole weeks (w) and then whole days (d). A day has 24
// hours. Negative durations and those over 292 years are rejected.
func Parse(text string) (time.Duration, error) {
	mistake := fmt.Errorf("%q is not a duration: write 30d, 12h or 90m", text)
	days, rest := uint64(0), text
	for _, unit := range []struct {
		letter string
		days   uint64
	}{{"w", 7}, {"d", 1}} {
		if before, after, ok := strings.Cut(rest, unit.letter); ok {
			n, err := strconv.ParseUint(before, 10, 32)
			if err != nil {
				return 0, mistake
			}
			days, rest = days+n*unit.days, after
		}
	}
	if rest == "" && text != "" {
		rest = "0s"
	}
	const day = 24 * time.Hour
	d, err := time.ParseDuration(rest)
	if err != nil || d < 0 || days > uint64((math.MaxInt64-d)/day) {
		return 0, mistake
	}
	return time.Duration(days)*day + d, nil
}

// Flags returns an option that parses all time.Duration flags with Parse.
func Flags() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[time.Duration](),
		kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
			var text string
			if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
				return err
			}
			d, err := Parse(text)
			target.SetInt(int64(d))
			return err
		}))
}
