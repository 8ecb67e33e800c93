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

// Has reports whether the set has a value for a variable.
func (s *Set) Has(name string) bool {
	_, ok := s.Get(name)
	return ok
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
		if !s.Has(v.Name) {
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

// The retry delay doubles from retryFirst up to retryMax. Every denied attempt writes an audit
// record, so fast retries would flood the audit log.
const (
	retryFirst = time.Second
	retryMax   = time.Minute
)

// IsDenial reports whether an error from a Source means that the job must stop using its values.
// That is the case if client.IsDenial is true, or if the job lacks variables that its pipeline
// requires (MissingError).
func IsDenial(err error) bool {
	_, missing := errors.AsType[*MissingError](err)
	return missing || client.IsDenial(err)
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
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Backoff schedules the retries of an operation, such as writing a file, for a select loop.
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
