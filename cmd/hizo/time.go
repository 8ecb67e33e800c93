package main

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// span is an argument that is a length of time: 90m, 12h, 30d, 1d12h. A day has 24 hours.
type span time.Duration

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *span) UnmarshalText(text []byte) error {
	mistake := fmt.Errorf("%q is no length of time: write 30d, 12h or 90m", text)
	days, rest := uint64(0), string(text)
	if before, after, ok := strings.Cut(rest, "d"); ok {
		var err error
		if days, err = strconv.ParseUint(before, 10, 16); err != nil {
			return mistake
		}
		if rest = after; rest == "" {
			rest = "0s"
		}
	}
	n, err := time.ParseDuration(rest)
	if err != nil || n < 0 {
		return mistake
	}
	*d = span(time.Duration(days)*24*time.Hour + n)
	return nil
}

// durationsAsSpans gives flags of the type time.Duration the grammar of span.
func durationsAsSpans() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		var text string
		if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
			return err
		}
		var d span
		err := d.UnmarshalText([]byte(text))
		target.SetInt(int64(d))
		return err
	}))
}

// seconds rounds up: 0 means "the default" in many requests, which a short time must not become.
func (d span) seconds() int64 { return int64((time.Duration(d) + time.Second - 1) / time.Second) }

// moment is an argument that is a point in time, in Unix milliseconds: a date, a time, or how long ago.
type moment int64

// UnmarshalText implements encoding.TextUnmarshaler.
func (m *moment) UnmarshalText(text []byte) (err error) {
	*m, err = parseMoment(string(text), time.Now())
	return err
}

// parseMoment returns 0 for an empty text.
func parseMoment(text string, now time.Time) (moment, error) {
	if text == "" {
		return 0, nil
	}
	for _, layout := range []string{time.RFC3339, time.DateOnly} {
		if t, err := time.Parse(layout, text); err == nil {
			return moment(t.UnixMilli()), nil
		}
	}
	var ago span
	if err := ago.UnmarshalText([]byte(text)); err != nil {
		return 0, fmt.Errorf("%q is neither a date (2026-01-31), a time (2026-01-31T15:04:05Z) nor an age (90m, 12h, 7d)", text)
	}
	return moment(now.Add(-time.Duration(ago)).UnixMilli()), nil
}

// clock shows a Unix time in UTC, so that everybody sees the same text. 0 is no time.
func clock(unix int64) string {
	if unix == 0 {
		return "-"
	}
	return time.Unix(unix, 0).UTC().Format("2006-01-02 15:04:05Z")
}

// clockMilli is clock for Unix milliseconds.
func clockMilli(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05.000Z")
}

// lasting shows a number of seconds: 1h30m0s.
func lasting(seconds int64) string { return (time.Duration(seconds) * time.Second).String() }
