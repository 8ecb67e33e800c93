package target

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// For all combinations of login times and each position of the primary, the primary is found unless
// it hangs, and time is left to use it.
func TestSlowServersAreNotDown(t *testing.T) {
	const hangs, s = time.Hour, time.Second
	times := []time.Duration{0, 4 * s, 6 * s, 12 * s, hangs}
	for n := range 5 * 5 * 5 * 3 {
		logins, primary := []time.Duration{times[n%5], times[n/5%5], times[n/25%5]}, n/125
		login := func(ctx context.Context, i int) (bool, error) {
			select {
			case <-time.After(logins[i]):
				return i == primary, nil
			case <-ctx.Done():
				return false, ctx.Err()
			}
		}
		for name, search := range map[string]func(context.Context) []error{
			"FindFirst": func(ctx context.Context) []error {
				first, errs := Step{}.FindFirst(ctx, make([]Address, 3), Patience, login)
				if first != primary && logins[primary] != hangs {
					t.Errorf("%v: found %d, want %d", logins, first, primary)
				}
				return errs
			},
			"VisitAll": func(ctx context.Context) []error {
				visit := func(ctx context.Context, i int, enough func()) error {
					found, err := login(ctx, i)
					if found {
						enough()
					}
					return err
				}
				errs := Step{}.VisitAll(ctx, make([]Address, 3), 2, Patience, visit)
				for i, err := range errs {
					needed := i == 2 || logins[i] <= max(Patience, logins[primary])
					if needed && logins[i] != hangs && err != nil {
						t.Errorf("%v, primary %d: server %d is skipped", logins, primary, i)
					}
				}
				return errs
			},
		} {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 30*s)
				defer cancel()
				err := search(ctx)[primary]
				if slices.Min(logins) == hangs {
					return
				}
				if ctx.Err() != nil || logins[primary] == hangs && !errors.Is(err, ErrDown) ||
					logins[primary] != hangs && err != nil {
					t.Errorf("%s %v, primary %d: %v; context: %v", name, logins, primary, err, ctx.Err())
				}
			})
		}
	}
}
