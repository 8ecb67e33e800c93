// Package secret holds plaintext that must not be printed by accident.
//
// Packages fmt and slog, and the JSON and text encoders, print a Bytes value as "[redacted]", even
// if it is nested in another value. Only Reveal returns the plaintext.
//
// Wipe overwrites the bytes. It can't overwrite copies that were made earlier, such as by stack
// growth, append, conversion to a string, or crypto/aes.
package secret

import (
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"log/slog"
	"unsafe"
)

// Redacted is printed in place of a secret.
const Redacted = "[redacted]"

// Bytes refers to secret bytes. Copies of a Bytes share the memory, so wiping one wipes all. The
// zero value is an empty secret.
//
// When a Bytes is an unexported struct field, fmt bypasses the Bytes methods and prints the raw
// fields. The data is therefore stored as a *byte instead of a slice, so that fmt prints only an
// address.
type Bytes struct {
	data *byte
	n    int
}

// New returns a secret that takes ownership of b. The caller must not use b afterward.
func New(b []byte) Bytes {
	return Bytes{data: unsafe.SliceData(b), n: len(b)}
}

// Copy returns a secret that holds a copy of b. The caller wipes b.
func Copy(b []byte) Bytes {
	return New(append(make([]byte, 0, len(b)), b...))
}

// Random returns a secret of n bytes from crypto/rand.
func Random(n int) Bytes {
	b := make([]byte, n)
	rand.Read(b) // never fails: crypto/rand crashes the program instead
	return New(b)
}

// Reveal returns the underlying bytes, not a copy, so a later Wipe zeroes the returned slice too.
func (s Bytes) Reveal() []byte { return unsafe.Slice(s.data, s.n) }

// Len returns the number of bytes.
func (s Bytes) Len() int { return s.n }

// Wipe overwrites the bytes with zeros, for every copy of s.
func (s Bytes) Wipe() { clear(s.Reveal()) }

// Clone returns a copy that does not share memory with s, and so must be wiped separately.
func (s Bytes) Clone() Bytes { return Copy(s.Reveal()) }

// Equal reports whether both secrets have the same content. It runs in constant time: the duration
// depends only on the lengths.
func (s Bytes) Equal(other Bytes) bool {
	return subtle.ConstantTimeCompare(s.Reveal(), other.Reveal()) == 1
}

// String implements fmt.Stringer. It returns Redacted.
func (Bytes) String() string { return Redacted }

// GoString implements fmt.GoStringer. It returns Redacted.
func (Bytes) GoString() string { return Redacted }

// Format implements fmt.Formatter. It prints Redacted for every verb.
func (Bytes) Format(f fmt.State, _ rune) { _, _ = f.Write([]byte(Redacted)) }

// LogValue implements slog.LogValuer. It returns Redacted.
func (Bytes) LogValue() slog.Value { return slog.StringValue(Redacted) }

// MarshalText implements encoding.TextMarshaler. It returns Redacted and never fails.
func (Bytes) MarshalText() ([]byte, error) { return []byte(Redacted), nil }

// MarshalJSON implements json.Marshaler. It returns Redacted as a JSON string and never fails.
func (Bytes) MarshalJSON() ([]byte, error) { return []byte(`"` + Redacted + `"`), nil }
