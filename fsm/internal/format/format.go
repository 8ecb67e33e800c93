// Package format is the versioned encoding that the log, the state and snapshots share: one format
// byte, followed by msgpack with structs as arrays.
//
// Field names are not encoded, so renaming a field changes nothing. After a tagged release, adding,
// moving or removing a field requires a new format number and a new feature level.
package format

import (
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// UnknownError means that data was written by another version of Hizo. A node can't skip such
// data, because its state would diverge from that of the other nodes.
type UnknownError struct {
	What string // kind of data, such as "entry" or "command"
	Got  uint64
}

// Error names the unknown format.
func (e *UnknownError) Error() string {
	return fmt.Sprintf("unknown %s %d: written by another version of Hizo; install that version on this node",
		e.What, e.Got)
}

// ErrMalformed means that data is not a valid encoding.
var ErrMalformed = errors.New("malformed encoding")

// handle holds the settings of the msgpack library. They never change.
var handle = func() *codec.MsgpackHandle {
	h := new(codec.MsgpackHandle)
	h.WriteExt = true // distinguishes strings from bytes
	h.StructToArray = true
	h.Canonical = true
	h.PositiveIntUnsigned = true // encodes a number the same way for signed and unsigned fields
	h.ErrorIfNoArrayExpand = true
	h.ErrorIfNoField = true
	h.MaxDepth = 16
	h.MaxInitLen = 256 // limits the allocation that a forged length can cause
	return h
}()

var (
	encoders = sync.Pool{New: func() any { return codec.NewEncoderBytes(nil, handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, handle) }}
)

// Encode returns the format byte, followed by the encoding of v unless v is nil. It panics if v has
// a type that msgpack cannot represent.
func Encode(format byte, v any) []byte {
	e := encoders.Get().(*codec.Encoder)
	defer encoders.Put(e)
	out := make([]byte, 0, 256)
	e.ResetBytes(&out)
	e.MustEncode(format)
	if v != nil {
		e.MustEncode(v)
	}
	return out
}

// Decode decodes data, without its format byte, into v. It returns ErrMalformed for invalid or
// trailing bytes. The error never quotes data.
func Decode(data []byte, v any) (err error) {
	d := decoders.Get().(*codec.Decoder)
	defer decoders.Put(d)
	d.ResetBytes(data)
	if err := d.Decode(v); err != nil {
		// The library's error may quote the data, which must not get into logs.
		return ErrMalformed
	}
	if d.NumBytesRead() != len(data) {
		return fmt.Errorf("%w: %d bytes follow its end", ErrMalformed, len(data)-d.NumBytesRead())
	}
	return nil
}

// Check verifies that data starts with the given format byte. It returns ErrMalformed if data is
// empty, and an *UnknownError for another format. The first argument names the kind of data in that
// error.
func Check(what string, data []byte, known byte) error {
	if len(data) == 0 {
		return fmt.Errorf("%w: empty %s", ErrMalformed, what)
	}
	if data[0] != known {
		return &UnknownError{What: what + " format", Got: uint64(data[0])}
	}
	return nil
}
