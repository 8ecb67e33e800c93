// Package format implements the versioned encoding used in the Raft log, the state database and
// snapshots. An encoded value is one format byte followed by msgpack, with structs encoded as
// arrays.
//
// Field names are not encoded, so a field can be renamed freely. Once a format has shipped in a
// release, adding, moving or removing a field requires a new format number and a new cluster
// feature level.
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

// Error returns a message that names the unknown format.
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
	h.MaxInitLen = 256 // limits the memory that a forged length prefix can make the decoder allocate
	return h
}()

var (
	encoders = sync.Pool{New: func() any { return codec.NewEncoderBytes(nil, handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, handle) }}
)

// Encode returns the format byte followed by the msgpack encoding of v. If v is nil, it returns
// only the format byte. It panics if v has a type that msgpack cannot represent.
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

// Decode decodes data into v. The caller must already have removed the format byte. Decode returns
// ErrMalformed for invalid or trailing bytes. The error never includes the input.
func Decode(data []byte, v any) (err error) {
	d := decoders.Get().(*codec.Decoder)
	defer decoders.Put(d)
	d.ResetBytes(data)
	if err := d.Decode(v); err != nil {
		// Discard the library's error. It may include the input, which must not appear in logs.
		return ErrMalformed
	}
	if d.NumBytesRead() != len(data) {
		return fmt.Errorf("%w: %d bytes follow its end", ErrMalformed, len(data)-d.NumBytesRead())
	}
	return nil
}

// Check verifies that data starts with the given format byte. It returns ErrMalformed if data is
// empty, and an *UnknownError if the first byte differs. The `what` argument names the kind of data
// in the error message.
func Check(what string, data []byte, known byte) error {
	if len(data) == 0 {
		return fmt.Errorf("%w: empty %s", ErrMalformed, what)
	}
	if data[0] != known {
		return &UnknownError{What: what + " format", Got: uint64(data[0])}
	}
	return nil
}
