package cli

import (
	"testing"
	"time"
)

func TestParseTime(t *testing.T) {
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
		ms, err := parseTime(text, now)
		if got := time.UnixMilli(int64(ms)).UTC().Format(time.RFC3339); err != nil || got != want {
			t.Errorf("%s: got %s, %v, want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"yesterweek", "1d1w", "99999w", "d", "-1d", "-5m", "1dd", "7", "1d-2h", " 7d"} {
		if ms, err := parseTime(text, now); err == nil {
			t.Errorf("%q: accepted as %d", text, ms)
		}
	}
	if ms, err := parseTime("", now); ms != 0 || err != nil {
		t.Errorf("nothing: %d, %v", ms, err)
	}
}
