// Package values gets the values of a job's variables from the cluster, and follows their changes.
package values

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// Value is the value of a variable, with information about its source.
type Value struct {
	Name  string
	Bytes secret.Bytes
	// Secret ("VAULT/PATH") and Version say where the value comes from. They are empty for
	// encrypted variables and leases.
	Secret  string
	Version uint32
	// Pinned is true if the reference names a version, so that the value never changes.
	Pinned bool
	// Leased is true if the value was issued for this run and is valid only during it.
	Leased bool
	// Brokered is true if the value is the address of the local credential proxy, which is not
	// secret.
	Brokered bool
	// Text is the reference or encrypted variable that the variable was set to. It is not secret.
	Text string
	// Parts holds the individual values if the variable's value is composed of several references.
	Parts []Value
}

// Set holds all values of a job, as one call to the cluster returned them.
type Set struct {
	Values []Value
	// Offline is how long the values may be used without contacting the cluster again. Zero forbids
	// offline use.
	Offline time.Duration
}

// Get returns the value of a variable.
func (s *Set) Get(name string) (Value, bool) {
	i := slices.IndexFunc(s.Values, func(v Value) bool { return v.Name == name })
	if i < 0 {
		return Value{}, false
	}
	return s.Values[i], true
}

// WithParts returns all values, including the parts of composed values.
func (s *Set) WithParts() (all []Value) {
	for _, v := range s.Values {
		all = append(append(all, v), v.Parts...)
	}
	return all
}

// Only returns the subset of values whose variables match the predicate. The subset shares its
// bytes with s.
func (s *Set) Only(some func(variable string) bool) *Set {
	out := &Set{Offline: s.Offline}
	for _, v := range s.Values {
		if some(v.Name) {
			out.Values = append(out.Values, v)
		}
	}
	return out
}

// Changed returns the sorted names of variables that were added, removed, or whose bytes differ. A
// new version with the same bytes is no change.
func (s *Set) Changed(old *Set) []string {
	names := map[string]bool{}
	for _, v := range s.Values {
		before, ok := old.Get(v.Name)
		if !ok || !v.Bytes.Equal(before.Bytes) {
			names[v.Name] = true
		}
	}
	for _, v := range old.Values {
		if _, ok := s.Get(v.Name); !ok {
			names[v.Name] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}

// Versions returns the version in use of each secret, or the oldest if several versions are in use.
// It ignores references that pin a version.
func (s *Set) Versions() map[string]uint32 {
	out := map[string]uint32{}
	for _, v := range s.WithParts() {
		if v.Secret == "" || v.Pinned {
			continue
		}
		if at, ok := out[v.Secret]; !ok || v.Version < at {
			out[v.Secret] = v.Version
		}
	}
	return out
}

// Wipe overwrites the values.
func (s *Set) Wipe() {
	for _, v := range s.WithParts() {
		v.Bytes.Wipe()
	}
}

// Source provides the values of a job. One goroutine may call Fetch and Await while another calls
// the Uses method.
type Source interface {
	// Fetch returns all values, or an error if one of them is missing.
	Fetch(context.Context) (*Set, error)
	// Await returns when the values may differ from those that Fetch returned last.
	Await(context.Context) error
	// Uses tells the cluster which version of each secret is in use.
	Uses(context.Context, map[string]uint32) error
	// Outdated reports whether a secret was rotated or updated between Fetch and the first call of
	// Uses. The fetched value may then already be invalid.
	Outdated() bool
	// Close revokes this job's leases and tells the cluster that the job no longer uses its
	// secrets.
	Close(context.Context) error
}

// ErrClosed means that a source is closed and reports no more changes.
var ErrClosed = errors.New("changes of the values are not followed any more")

// The retry delay doubles from retryFirst up to retryMax. Every denied attempt writes an audit
// record, so fast retries would flood the audit log.
const (
	retryFirst = time.Second
	retryMax   = 5 * time.Minute
)

// Follow fetches the values whenever they may have changed and sends them on the returned channel,
// until ctx is done. A slow receiver gets only the newest values. If `due` is true, the first fetch
// happens immediately. Failed fetches are retried, and each distinct error is passed to the `note`
// function once.
func Follow(ctx context.Context, src Source, due bool, note func(format string, args ...any)) <-chan *Set {
	news := make(chan *Set, 1)
	go func() {
		defer close(news)
		pause := retryFirst
		reported := ""
		for {
			var set *Set
			var err error
			if !due {
				err = src.Await(ctx)
				due = err == nil
			}
			if due {
				set, err = src.Fetch(ctx)
				due = err != nil
			}
			if errors.Is(err, ErrClosed) || ctx.Err() != nil {
				return
			}
			if err != nil {
				if text := err.Error(); text != reported {
					note("hizo: changes of the values can't be followed (%v): the current values stay in use; retrying",
						err)
					reported = text
				}
				if !Sleep(ctx, pause) {
					return
				}
				pause = min(2*pause, retryMax)
				continue
			}
			if reported != "" {
				note("hizo: changes of the values are followed again")
			}
			reported, pause = "", retryFirst
			Replace(news, set)
		}
	}()
	return news
}

// Replace sends a value on a channel with capacity 1, discarding any older value that has not been
// received. Only one goroutine may send on the channel.
func Replace[T any](to chan T, newest T) {
	select {
	case <-to:
	default:
	}
	to <- newest
}

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Acknowledger tells the cluster which secret versions are in use. It retries the newest report
// until the report succeeds.
type Acknowledger struct {
	src      Source
	news     chan map[string]uint32
	reported map[string]uint32
}

// NewAcknowledger starts an Acknowledger that runs until ctx is done. The `reported` argument holds
// the secret versions that the cluster already knows to be in use.
func NewAcknowledger(
	ctx context.Context, src Source, reported map[string]uint32, note func(format string, args ...any),
) *Acknowledger {
	a := &Acknowledger{src: src, news: make(chan map[string]uint32, 1), reported: reported}
	go a.run(ctx, note)
	return a
}

// Uses reports the versions now in use, without waiting for the cluster. It must not be called
// concurrently.
func (a *Acknowledger) Uses(versions map[string]uint32) {
	Replace(a.news, versions)
}

func (a *Acknowledger) run(ctx context.Context, note func(format string, args ...any)) {
	var next map[string]uint32
	pause := retryFirst
	var again <-chan time.Time
	told := false
	for {
		select {
		case <-ctx.Done():
			return
		case next = <-a.news:
			pause = retryFirst
		case <-again:
		}
		again = nil
		if maps.Equal(next, a.reported) {
			continue
		}
		if err := a.src.Uses(ctx, next); err != nil {
			if !told && ctx.Err() == nil {
				note("hizo: cannot report the versions in use to the cluster (%v): retrying; rotations wait until their deadline", err)
				told = true
			}
			again = time.After(pause)
			pause = min(2*pause, retryMax)
			continue
		}
		a.reported, told = next, false
	}
}
