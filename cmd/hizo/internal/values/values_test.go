package values_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
	"github.com/hizo/hizo/crypto/secret"
)

func value(name, bytes, from string, version uint32) values.Value {
	return values.Value{Name: name, Bytes: secret.New([]byte(bytes)), Secret: from, Version: version}
}

func TestSet(t *testing.T) {
	a := &values.Set{
		Values: []values.Value{value("A", "1", "ml/a", 3), value("B", "2", "ml/a", 2), value("C", "3", "", 0)},
	}
	b := &values.Set{
		Values: []values.Value{value("A", "1", "ml/a", 4), value("B", "two", "ml/a", 4), value("D", "", "ml/d", 1)},
	}
	if got := b.Changed(a); !slices.Equal(got, []string{"B", "C", "D"}) {
		t.Errorf("changed %q", got)
	}
	if got := a.Versions(); !maps.Equal(got, map[string]uint32{"ml/a": 2}) { // the oldest version that any variable uses
		t.Errorf("versions %v", got)
	}
	a.Values[1].Pinned = true // a pinned version is not reported as in use, so no rotation waits for it
	if got := a.Versions(); !maps.Equal(got, map[string]uint32{"ml/a": 3}) {
		t.Errorf("versions %v", got)
	}
}

func TestParseWant(t *testing.T) {
	for text, ok := range map[string]bool{
		"hizo://ml/db#password": true, "hizo://ml/db#password@3": true, "hizo-lease://ml/reader#username": true,
		"hizo://ml/db": false, "hizo://ml/db#p@4294967296": false, "hizo-lease://ml/reader#x": false,
		"hizo:v1:!": false, "hunter2": false, "": false,
		"Bearer {KEY=hizo:v1:AAAA}": false, " hizo:v1:AAAA": false, "{hizo://ml/db#p} {KEY=hizo:v1:AAAA}": false,
	} {
		_, err := values.ParseWant("X", text)
		if (err == nil) != ok {
			t.Errorf("%q: %v", text, err)
		}
		if plain := errors.Is(err, values.ErrPlain); plain == values.Wanted(text) || plain == strings.Contains(text, "hizo") {
			t.Errorf("%q: wanted %v, %v", text, !plain, err)
		}
	}
}

// source is a fake whose changes and Fetch results the test controls.
type source struct {
	changed chan error
	fetches int
	respond func(n int) (*values.Set, error)
	heard   []string
	deaf    int // number of upcoming Uses calls that fail
}

func (s *source) Fetch(context.Context) (*values.Set, error) {
	s.fetches++
	return s.respond(s.fetches)
}

func (s *source) Await(ctx context.Context) error {
	select {
	case err := <-s.changed:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *source) Uses(_ context.Context, versions map[string]uint32) error {
	if s.deaf > 0 {
		s.deaf--
		return errors.New("away")
	}
	s.heard = append(s.heard, fmt.Sprint(versions))
	return nil
}

func (s *source) Outdated() bool { return false }

func (s *source) Close(context.Context) error { return nil }

func version(n uint32) *values.Set {
	return &values.Set{Values: []values.Value{value("A", "x", "ml/a", n)}}
}

// Follow retries a failed fetch without waiting for the next change, and buffers only the newest
// set of values.
func TestFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var notes []string
		note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
		src := &source{changed: make(chan error), respond: func(n int) (*values.Set, error) {
			if n == 2 || n == 3 {
				return nil, errors.New("away")
			}
			return version(uint32(n)), nil
		}}
		news := values.Follow(ctx, src, false, note)
		synctest.Wait()
		if src.fetches != 0 {
			t.Error("fetched before anything changed")
		}
		src.changed <- nil
		if set := <-news; set.Values[0].Version != 1 {
			t.Errorf("got %+v", set)
		}
		start := time.Now()
		src.changed <- nil
		if set := <-news; set.Values[0].Version != 4 {
			t.Errorf("got %+v", set)
		}
		if waited := time.Since(start); waited != 3*time.Second { // retry delays of 1 s and 2 s
			t.Errorf("waited %v", waited)
		}
		if len(notes) != 2 { // one message for the failure and one for the recovery
			t.Errorf("notes %q", notes)
		}
		src.changed <- errors.New("the stream broke")
		src.changed <- nil
		src.changed <- nil
		synctest.Wait()
		if set := <-news; set.Values[0].Version != 6 {
			t.Errorf("not the newest: %+v", set)
		}
		cancel()
		if _, ok := <-news; ok {
			t.Error("more news after the end")
		}
	})
}

// After the cluster has denied a watch, the values stay in use only if a new fetch succeeds within
// confirmTimeout.
func TestFollowAfterDeniedWatch(t *testing.T) {
	denial := &client.Error{Reason: hizov1.ReasonPermissionDenied, Message: "denied"}
	for name, tt := range map[string]struct {
		takes  time.Duration
		err    error
		denied bool
	}{
		"granted": {}, "denied": {err: denial, denied: true}, "slow": {takes: time.Hour, denied: true},
		"outage": {err: &client.Error{Reason: hizov1.ReasonSealed}, denied: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			src := &source{changed: make(chan error), respond: func(n int) (*values.Set, error) {
				if n > 1 {
					return version(2), nil
				}
				time.Sleep(tt.takes)
				return version(1), tt.err
			}}
			news := values.Follow(t.Context(), src, false, t.Logf)
			src.changed <- denial
			if set := <-news; (set.Denied != nil) != tt.denied || (len(set.Values) == 0) != tt.denied {
				t.Errorf("%s: got %+v", name, set)
			}
			if tt.denied && (<-news).Denied != nil {
				t.Errorf("%s: the values did not come back", name)
			}
		})
	}
}

// Changes and denials take effect at once during the backoff after a failed fetch.
func TestFollowReadsWatchesDuringBackoff(t *testing.T) {
	denial := &client.Error{Reason: hizov1.ReasonPermissionDenied, Message: "denied"}
	outage := &client.Error{Reason: hizov1.ReasonTarget}
	for _, failure := range []error{outage, &values.PartialError{Set: version(1), Err: outage}} {
		for _, event := range []error{nil, denial} {
			synctest.Test(t, func(t *testing.T) {
				happens := time.Now().Add(10 * time.Minute)
				src := &source{changed: make(chan error, 1), respond: func(int) (*values.Set, error) {
					if time.Now().Before(happens) {
						return nil, failure
					}
					return nil, cmp.Or(event, error(&values.PartialError{Set: version(2), Err: outage}))
				}}
				news := values.Follow(t.Context(), src, true, t.Logf)
				time.Sleep(time.Until(happens))
				synctest.Wait()
				if src.fetches < 10 || src.fetches > 20 {
					t.Errorf("%d fetches in ten minutes", src.fetches)
				}
				src.changed <- event
				synctest.Wait()
				if len(news) == 0 {
					t.Fatalf("%T, %v: no news", failure, event)
				}
				if set := <-news; !errors.Is(set.Denied, event) || event == nil && set.Values[0].Version != 2 {
					t.Errorf("%T, %v: got %+v", failure, event, set)
				}
			})
		}
	}
}

func TestFollowThatIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := &source{
			changed: make(chan error), respond: func(n int) (*values.Set, error) { return version(uint32(n)), nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if set := <-values.Follow(ctx, src, true, t.Logf); set.Values[0].Version != 1 {
			t.Errorf("got %+v", set)
		}
	})
}

func TestAcknowledger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		src := &source{}
		a := values.NewAcknowledger(ctx, src, map[string]uint32{"ml/a": 1}, t.Logf)
		a.Uses(map[string]uint32{"ml/a": 1}) // the cluster already knows this version
		synctest.Wait()
		src.deaf = 2
		a.Uses(map[string]uint32{"ml/a": 2})
		synctest.Wait()
		a.Uses(map[string]uint32{"ml/a": 3}) // a newer report while the cluster is unreachable
		synctest.Wait()
		time.Sleep(time.Minute)
		a.Uses(map[string]uint32{"ml/a": 3})
		synctest.Wait()
		if !slices.Equal(src.heard, []string{"map[ml/a:3]"}) {
			t.Errorf("heard %q", src.heard)
		}
	})
}

func TestFollowPollsWhileWatchesAreRejected(t *testing.T) {
	for _, reason := range []string{hizov1.ReasonOverloaded, hizov1.ReasonRateLimited, hizov1.ReasonBehind} {
		synctest.Test(t, func(t *testing.T) {
			denial := &client.Error{Reason: hizov1.ReasonPermissionDenied}
			src := &source{changed: make(chan error), respond: func(int) (*values.Set, error) { return nil, denial }}
			news := values.Follow(t.Context(), src, false, func(string, ...any) {})
			src.changed <- &client.Error{Reason: reason}
			synctest.Wait()
			if len(news) == 0 || (<-news).Denied == nil {
				t.Errorf("%s: the denial has not arrived", reason)
			}
		})
	}
}
