// Package secret holds plaintext that must not be printed by accident.
//
// fmt, slog and the JSON and text encoders print a Bytes as "[redacted]", also inside other values.
// Only Reveal returns the plaintext.
//
// Wipe overwrites the bytes. It does not reach copies that Go made before: when a stack grew, by
// append, in strings, and inside crypto/aes.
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
// The field is a *byte and not a slice, because fmt can't call methods on unexported fields of
// other packages' structs. It would print the content of a slice there, but prints only the address
// of a pointer.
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

// Reveal returns the bytes themselves, not a copy. They are zero after Wipe.
func (s Bytes) Reveal() []byte { return unsafe.Slice(s.data, s.n) }

// Len returns the number of bytes.
func (s Bytes) Len() int { return s.n }

// Wipe overwrites the bytes with zeros, for every copy of s.
func (s Bytes) Wipe() { clear(s.Reveal()) }

// Clone returns a copy with memory of its own. It has to be wiped as well.
func (s Bytes) Clone() Bytes { return Copy(s.Reveal()) }

// Equal reports whether both secrets have the same content. Its duration depends only on their
// lengths.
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
