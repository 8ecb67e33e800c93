package target

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"syscall"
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

// A slow server is visited again, and only one that accepts no connection counts as merely down.
func TestRetrySkipped(t *testing.T) {
	for name, c := range map[string]struct {
		login         time.Duration
		canceled      error // what the driver returns if it is canceled
		passes        int
		down, skipped bool
	}{
		"fast":        {time.Second, nil, 1, false, false},
		"slow":        {8 * time.Second, context.Canceled, 2, false, false},
		"slow DNS":    {8 * time.Second, &net.OpError{Op: "dial", Err: &net.DNSError{}}, 2, false, false},
		"hung":        {time.Hour, &net.OpError{Op: "read"}, 2, true, true},
		"powered off": {time.Hour, &net.OpError{Op: "dial", Err: context.Canceled}, 1, true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			visit := func(ctx context.Context, i int, enough func()) error {
				if i == 0 {
					enough()
					return nil
				}
				select {
				case <-time.After(c.login):
					return nil
				case <-ctx.Done():
					return Step{}.NetworkError(ctx, Address{}, c.canceled)
				}
			}
			passes := 0
			err := RetrySkipped(ctx, func(ctx context.Context) error {
				passes++
				return Step{}.VisitAll(ctx, make([]Address, 2), 2, Patience, visit)[1]
			})
			if passes != c.passes || errors.Is(err, ErrDown) != c.down || errors.Is(err, ErrSkipped) != c.skipped ||
				ctx.Err() != nil {
				t.Errorf("%s: %v after %d passes; context: %v", name, err, passes, ctx.Err())
			}
		})
	}
}

// Next to a standby, FindFirst waits for a slow login, but not for a server that drops packets.
func TestFindFirstSkipsUnreachableServer(t *testing.T) {
	drops := net.Dialer{ControlContext: func(ctx context.Context, _, _ string, _ syscall.RawConn) error {
		<-ctx.Done()
		return ctx.Err()
	}}
	for _, order := range []string{"ds", "sd", "dsp", "pds", "spd"} { // drops packets, standby, slow primary
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			visit := func(ctx context.Context, i int) (bool, error) {
				switch order[i] {
				case 'd':
					_, err := drops.DialContext(ctx, "tcp4", "192.0.2.1:1")
					if took := time.Since(start); took > 2*Patience {
						t.Errorf("%s: dialed for %v", order, took)
					}
					return false, err
				case 'p':
					time.Sleep(3 * Patience)
				}
				return order[i] == 'p', ctx.Err()
			}
			first, errs := Step{}.FindFirst(t.Context(), make([]Address, len(order)), Patience, visit)
			if first != strings.Index(order, "p") || !errors.Is(errs[strings.Index(order, "d")], ErrDown) {
				t.Errorf("%s: found %d: %v", order, first, errs)
			}
		})
	}
}

// A series waits only once for a server that does not respond. A patient series always waits for a
// slow server. A brief wait never counts as proof that a server is down.
func TestSeriesWaitsOnce(t *testing.T) {
	for name, c := range map[string]struct {
		patient  bool
		optional int
		login    time.Duration
		op       string // the operation that is pending when the call is canceled
		succeeds bool
	}{
		"hung":                   {false, 2, time.Hour, "read", false},
		"hung and required":      {false, 1, time.Hour, "read", false},
		"slow":                   {false, 2, 8 * time.Second, "read", false},
		"powered off":            {false, 2, time.Hour, "dial", false},
		"patient, hung":          {true, 2, time.Hour, "read", false},
		"patient, hung required": {true, 1, time.Hour, "read", false},
		"patient, slow":          {true, 2, 8 * time.Second, "read", true},
	} {
		synctest.Test(t, func(t *testing.T) {
			series, all := WithSeries(t.Context(), c.patient), []Address{{Host: "primary"}, {Host: "replica"}}
			logins := []time.Duration{10 * time.Millisecond, c.login}
			visit := func(ctx context.Context, i int, enough func()) error {
				select {
				case <-time.After(logins[i]):
					enough()
					return nil
				case <-ctx.Done():
					return Step{}.NetworkError(ctx, all[i], &net.OpError{Op: c.op, Err: ctx.Err()})
				}
			}
			call := func() error {
				ctx, cancel := context.WithTimeout(series, 20*time.Second)
				defer cancel()
				return RetrySkipped(ctx, func(ctx context.Context) error {
					return Step{}.VisitAll(ctx, all, c.optional, Patience, visit)[1]
				})
			}
			first, start := call(), time.Now()
			second := call()
			if took := time.Since(start); (first == nil) != c.succeeds || (second == nil) != c.succeeds ||
				!c.succeeds && (took > time.Second || !errors.Is(second, ErrSkipped)) {
				t.Errorf("%s: %v, and then %v after %v", name, first, second, took)
			}
			for _, logins[1] = range []time.Duration{logins[0], time.Second} {
				if err := call(); err != nil {
					t.Errorf("%s: after the server has recovered: %v", name, err)
				}
			}
		})
	}
}
