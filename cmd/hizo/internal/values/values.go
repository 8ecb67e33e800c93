// Package values gets the values of a job's variables from the cluster, and follows their changes.
package values

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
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
	// Leased is true if the value was issued for this process, and is valid only while the process
	// runs.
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
	// Denied is the error with which the cluster denied the job access to its values, or nil. If it
	// is set, Values is empty. The receiver must then stop serving the earlier values and discard
	// its copies of them.
	Denied error
	// Unavailable names the variables that are not in Values because their source has failed (see
	// PartialError).
	Unavailable []string
}

// PartialError means that the cluster has responded, but the source of some variables has failed,
// for example the database of a lease. A job must not start with such a result. A running job
// should use Set, so that it gets the updates and revocations of its other variables.
type PartialError struct {
	// Set holds the current values. A lease that could not be replaced keeps its previous value.
	Set *Set
	Err error // the first failure; never a denial
}

func (e *PartialError) Error() string { return e.Err.Error() }
func (e *PartialError) Unwrap() error { return e.Err }

// IsSourceOutage reports whether the cluster has responded that one lease role or upstream is
// unavailable, as opposed to the cluster itself.
func IsSourceOutage(err error) bool {
	return client.IsReason(err, hizov1.ReasonTarget) || client.IsReason(err, hizov1.ReasonLimit)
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
	out := &Set{Offline: s.Offline, Denied: s.Denied}
	for _, variable := range s.Unavailable {
		if some(variable) {
			out.Unavailable = append(out.Unavailable, variable)
		}
	}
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

// Digests returns a copy of s in which each value is replaced by its SHA-256. Code that only calls
// Changed and Versions should keep this copy instead of s, so that it holds no secret values after
// access is revoked.
func (s *Set) Digests() *Set {
	out := &Set{}
	for _, v := range s.Values {
		sum := sha256.Sum256(v.Bytes.Reveal())
		v.Bytes, v.Parts = secret.New(sum[:]), (&Set{Values: v.Parts}).Digests().Values
		out.Values = append(out.Values, v)
	}
	return out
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
	// Fetch returns all values, or an error if one of them is missing (see PartialError).
	Fetch(context.Context) (*Set, error)
	// Await returns when the values may differ from those that Fetch returned last.
	Await(context.Context) error
	// Uses tells the cluster which version of each secret is in use.
	Uses(context.Context, map[string]uint32) error
	// Outdated reports whether a secret was rotated or updated after Fetch, but before the first
	// call to the Uses method. The fetched value may then already be invalid.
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
	retryMax   = time.Minute
)

// confirmTimeout applies after the cluster has denied a watch. A fetch then checks whether the job
// may still read its values, and the values stay in use for at most this long while it runs.
const confirmTimeout = 5 * time.Second

// IsDenial reports whether an error from a Source means that the job must stop using its values.
// That is the case if client.IsDenial is true, or if the job lacks variables that its pipeline
// requires (MissingError).
func IsDenial(err error) bool {
	_, missing := errors.AsType[*MissingError](err)
	return missing || client.IsDenial(err)
}

// Follow fetches the values whenever they may have changed and sends them on the returned channel,
// until ctx is done. A slow receiver gets only the newest values. If `due` is true, the first fetch
// happens immediately. Failed fetches are retried, and each distinct error is passed to the `note`
// function once.
//
// After a denial (see IsDenial), Follow sends a Set whose Denied field holds the error. After a
// PartialError it sends that error's Set. After any other error it sends nothing, so the last Set
// stays in effect.
func Follow(ctx context.Context, src Source, due bool, note func(format string, args ...any)) <-chan *Set {
	f := &follower{src: src, note: note, news: make(chan *Set, 1)}
	go f.run(ctx, due)
	return f.news
}

// follower is the state of one call to Follow. One goroutine owns it.
type follower struct {
	src      Source
	note     func(format string, args ...any)
	news     chan *Set
	denied   bool   // whether the last Set had Denied
	reported string // text of the last error that was passed to note
}

func (f *follower) run(ctx context.Context, due bool) {
	defer close(f.news)
	pause, retried := retryFirst, time.Now()
	var watchErr error
	for {
		if !due {
			watchErr = f.src.Await(ctx)
		}
		err := watchErr
		// Fetch the values even if the watch was denied. The job may still be allowed to read them,
		// for example if its pipeline just no longer uses the watched secret.
		if err == nil || IsDenial(err) {
			wasDenied := f.denied
			fetchErr := f.fetch(ctx, err)
			if due = fetchErr != nil; due {
				err = fetchErr
			} else if wasDenied {
				pause = retryFirst
			}
		} else if needsPolling(err) {
			_ = f.fetch(ctx, nil) // poll after each backoff
		}
		if errors.Is(err, ErrClosed) || ctx.Err() != nil {
			return
		}
		if err == nil {
			if f.reported != "" {
				f.note("hizo: changes of the values are followed again")
			}
			f.reported = ""
			continue
		}
		if !f.denied {
			format := "hizo: changes of the values can't be followed (%v): the current values stay in use; retrying"
			if _, partial := errors.AsType[*PartialError](err); partial {
				format = "hizo: some values can't be updated (%v): the others are still updated; retrying"
			}
			f.report(format, err)
		}
		if time.Since(retried) > 2*pause {
			pause = retryFirst
		}
		// A watch that has just failed, or that would be denied, must wait for the backoff too.
		if watchErr = f.backOff(ctx, pause, watchErr == nil && !f.denied); ctx.Err() != nil {
			return
		}
		pause, retried = min(2*pause, retryMax), time.Now()
	}
}

// backOff waits before a retry. If `watch` is true, it returns early when the values change, or
// when the cluster denies a watch. It returns that denial, or nil.
func (f *follower) backOff(ctx context.Context, pause time.Duration, watch bool) error {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	if watch {
		if err := f.src.Await(ctx); err == nil || IsDenial(err) {
			return err
		}
	}
	<-ctx.Done()
	return nil
}

// fetch fetches the values and sends the result on f.news. watchDenial is the error of a watch that
// the cluster denied, or nil. After such a denial, the fetch must succeed within confirmTimeout, or
// the values are treated as denied too.
func (f *follower) fetch(ctx context.Context, watchDenial error) error {
	var set *Set
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		set, err = f.src.Fetch(ctx)
	}()
	if watchDenial != nil {
		select {
		case <-done:
		case <-time.After(confirmTimeout):
			f.deny(watchDenial)
		}
	}
	<-done
	partial, isPartial := errors.AsType[*PartialError](err)
	if isPartial {
		set = partial.Set
	}
	switch {
	case err == nil || isPartial:
		f.denied = false
		Replace(f.news, set)
	case IsDenial(err):
		f.deny(err)
	case watchDenial != nil:
		f.deny(watchDenial)
	}
	return err
}

func (f *follower) deny(why error) {
	if !f.denied {
		f.reported = ""
	}
	f.denied = true
	Replace(f.news, &Set{Denied: why})
	f.report("hizo: the values were denied (%v): they are no longer served, and their files are removed; retrying", why)
}

// report passes err to f.note. It skips an error whose text is the same as that of the previous
// one.
func (f *follower) report(format string, err error) {
	if text := err.Error(); text != f.reported {
		f.note(format, err)
		f.reported = text
	}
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

// Backoff schedules the retries of a local operation, such as writing a file, for a select loop.
// The delay doubles from a second to a minute. The zero value has no retry scheduled.
type Backoff struct {
	Due   <-chan time.Time // receives when the retry is due
	First time.Duration    // first delay; 0 means a second
	pause time.Duration
}

// Failed schedules the next retry. It reports whether this is the first failure since Reset.
func (b *Backoff) Failed() (first bool) {
	first = b.pause == 0
	b.pause = max(min(2*b.pause, retryMax), cmp.Or(b.First, retryFirst))
	b.Due = time.After(b.pause)
	return first
}

// Reset cancels the retry.
func (b *Backoff) Reset() { b.Due, b.pause = nil, 0 }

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
