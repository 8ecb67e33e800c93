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

// Value of a variable.
type Value struct {
	Name  string
	Bytes secret.Bytes
	// Secret ("VAULT/PATH") and Version say where the value comes from. They are empty for sealed values and leases.
	Secret  string
	Version uint32
	// Pinned: the reference names a version, so the value never changes.
	Pinned bool
	// Leased: the value was made for this run and ends with it.
	Leased bool
	// Brokered: the value says how to reach a broker. It is no secret.
	Brokered bool
	// Text is the reference or sealed value that the variable was set to. It is no secret.
	Text string
	// Parts are the values that a composed variable is made of.
	Parts []Value
}

// Set holds all values of a job, as one call to the cluster returned them.
type Set struct {
	Values []Value
	// Offline is how long the values may be used without asking the cluster again; 0: not at all.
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

// WithParts returns all values, and the parts of composed ones.
func (s *Set) WithParts() (all []Value) {
	for _, v := range s.Values {
		all = append(append(all, v), v.Parts...)
	}
	return all
}

// Only returns the values of some variables. The bytes are shared.
func (s *Set) Only(some func(variable string) bool) *Set {
	out := &Set{Offline: s.Offline}
	for _, v := range s.Values {
		if some(v.Name) {
			out.Values = append(out.Values, v)
		}
	}
	return out
}

// Changed returns the sorted names of variables that were added, removed, or whose bytes differ. A new version with the same
// bytes is no change.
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

// Versions returns the version in use of each secret, the oldest if variables use several. Pinned versions are left out,
// because no rotation waits for them.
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

// Source returns the values of a job. One goroutine calls Fetch and Await, another one calls Uses.
type Source interface {
	// Fetch returns all values, or an error if one of them is missing.
	Fetch(context.Context) (*Set, error)
	// Await returns when the values may differ from those that Fetch returned last.
	Await(context.Context) error
	// Uses tells the cluster which version of each secret is in use.
	Uses(context.Context, map[string]uint32) error
	// Outdated reports, after the first Uses, whether a value was replaced before that call. It may have ended already.
	Outdated() bool
	// Close ends the leases of this job and unregisters it as a consumer.
	Close(context.Context) error
}

// ErrClosed means that a source is closed and reports no more changes.
var ErrClosed = errors.New("changes of the values are not followed any more")

// Pauses after failures. They double up to the maximum, because each refused attempt adds a record to the audit log.
const (
	retryFirst = time.Second
	retryMax   = 5 * time.Minute
)

// Follow sends the values whenever they may have changed, until ctx ends. If the receiver is slow, it gets the newest values
// only. due means that nothing was fetched yet. Failures are reported once each through note, and tried again.
func Follow(ctx context.Context, src Source, due bool, note func(format string, args ...any)) <-chan *Set {
	news := make(chan *Set, 1)
	go func() {
		defer close(news)
		pause := retryFirst
		said := ""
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
				if text := err.Error(); text != said {
					note("hizo: changes of the values can't be followed (%v): the current values stay in use, and this is tried again", err)
					said = text
				}
				if !Sleep(ctx, pause) {
					return
				}
				pause = min(2*pause, retryMax)
				continue
			}
			if said != "" {
				note("hizo: changes of the values are followed again")
			}
			said, pause = "", retryFirst
			Replace(news, set)
		}
	}()
	return news
}

// Replace puts a value into a channel with room for one, instead of an older value that nobody has taken. Only one goroutine
// may send on the channel.
func Replace[T any](to chan T, newest T) {
	select {
	case <-to:
	default:
	}
	to <- newest
}

// Sleep reports whether the whole time has passed before ctx ended.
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

// Acknowledger tells the cluster which versions are in use. It repeats the newest report until it succeeds.
type Acknowledger struct {
	src  Source
	news chan map[string]uint32
	said map[string]uint32
}

// NewAcknowledger starts an Acknowledger, which ends with ctx. said are the versions that the cluster knows already.
func NewAcknowledger(ctx context.Context, src Source, said map[string]uint32, note func(format string, args ...any)) *Acknowledger {
	a := &Acknowledger{src: src, news: make(chan map[string]uint32, 1), said: said}
	go a.run(ctx, note)
	return a
}

// Uses reports the versions in use now. It does not wait for the cluster. One goroutine may call it.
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
		if maps.Equal(next, a.said) {
			continue
		}
		if err := a.src.Uses(ctx, next); err != nil {
			if !told && ctx.Err() == nil {
				note("hizo: the cluster can't be told which versions are in use (%v): this is tried again, and rotations wait for it until their deadline", err)
				told = true
			}
			again = time.After(pause)
			pause = min(2*pause, retryMax)
			continue
		}
		a.said, told = next, false
	}
}
