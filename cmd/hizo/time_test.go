package main

import (
	"reflect"
	"testing"
	"time"

	"github.com/alecthomas/kong"
)

func TestParseMoment(t *testing.T) {
	now := time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"2026-01-30":               "2026-01-30T00:00:00Z",
		"2026-01-30T10:00:00Z":     "2026-01-30T10:00:00Z",
		"yesterday":                "2026-01-30T00:00:00Z",
		"Today":                    "2026-01-31T00:00:00Z",
		"now":                      "2026-01-31T12:00:00Z",
		"2w1d ago":                 "2026-01-16T12:00:00Z",
		"2026-01-30 10:05":         "2026-01-30T10:05:00Z",
		"2026-01-30 10:05+02:00":   "2026-01-30T08:05:00Z",
		"2026-01-30 10:05:06.000Z": "2026-01-30T10:05:06Z",
		"90m":                      "2026-01-31T10:30:00Z",
		"7d":                       "2026-01-24T12:00:00Z",
		"1d12h":                    "2026-01-30T00:00:00Z",
	} {
		ms, err := parseMoment(text, now)
		if got := time.UnixMilli(int64(ms)).UTC().Format(time.RFC3339); err != nil || got != want {
			t.Errorf("%s: got %s, %v, want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"yesterweek", "1d1w", "99999w", "d", "-1d", "-5m", "1dd", "7", "1d-2h", " 7d"} {
		if ms, err := parseMoment(text, now); err == nil {
			t.Errorf("%q: accepted as %d", text, ms)
		}
	}
	if ms, err := parseMoment("", now); ms != 0 || err != nil {
		t.Errorf("nothing: %d, %v", ms, err)
	}
}

func TestEveryLengthOfTimeTakesDays(t *testing.T) {
	parser, err := newParser(&cli{})
	if err != nil {
		t.Fatal(err)
	}
	flags := 0
	err = kong.Visit(parser.Model, func(n kong.Visitable, next kong.Next) error {
		if f, ok := n.(*kong.Flag); ok {
			switch f.Target.Interface().(type) {
			case span, *span, time.Duration, *time.Duration:
				flags++
				if err := f.Parse(kong.Scan("365d"), f.Target); err != nil || reflect.Indirect(f.Target).Int() != int64(365*24*time.Hour) {
					t.Errorf("--%s 365d: %v, %v", f.Name, f.Target, err)
				}
			}
		}
		return next(nil)
	})
	if err != nil || flags < 10 {
		t.Errorf("%d flags: %v", flags, err)
	}
}
