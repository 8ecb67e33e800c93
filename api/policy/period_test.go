package policy

import (
	"testing"
	"time"
)

// The period must change whenever a decision does, and no more often than necessary.
func TestPeriod(t *testing.T) {
	const noon, perMinute = `datetime("2030-01-01T12:00:00Z")`, 24 * 60
	for when, want := range map[string]int{ // number of changes in one day
		`resource.path == "db"`:                                   0,
		`context.time > datetime("2020-01-01")`:                   0,
		`context.time < ` + noon:                                  1,
		`context["time"] < ` + noon:                               1,
		`!(resource.path == "db" && context.time < ` + noon + `)`: 1,
		`context.time.toTime() < duration("9h") || context.time.toTime() >= duration("17h")`: 3,
		`if context.time < ` + noon + ` then resource.path == "db" else context.granted`:     1,
		`context.time < (if resource.path == "db" then ` + noon + ` else context.time)`:      perMinute,
		`{all: context}.all.time < ` + noon:                                                  perMinute,
	} {
		for _, clause := range []string{"when", "unless"} {
			text := `permit(principal is Hizo::Workload, action, resource) ` + clause + ` {` + when + `};`
			set := compile(t, Source{"p", text})
			r, changes := inject("db"), 0
			r.Time = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
			period, allowed := set.Period(train, r.Time), set.Decide(r).Allowed
			for range perMinute {
				r.Time = r.Time.Add(time.Minute)
				if next := set.Period(train, r.Time); next != period {
					period, allowed, changes = next, set.Decide(r).Allowed, changes+1
				} else if set.Decide(r).Allowed != allowed {
					t.Fatalf("%s: the decision changes at %v, but the period does not", text, r.Time)
				}
			}
			if other := set.Period(alice, r.Time); changes != want || other != "" {
				t.Errorf("%s: %d changes, want %d; period of another principal: %q", text, changes, want, other)
			}
		}
	}
}
