package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/hizo/hizo/crypto/identity"
)

// Everything stored is one format byte, followed by msgpack with structs as arrays. Fields have no
// names there, so renaming one changes nothing. After a tagged release, adding, moving or removing
// a field takes a new format number and a new feature level. A build that doesn't know a format
// number stops.

// BodyFormat is the format version of command bodies this build writes.
const BodyFormat = 2

// objectFormat is the format version of stored objects this build writes.
const objectFormat = 2

// UnknownFormatError means that data was written by another version of Hizo. A node can't skip such
// data, because its state would diverge from that of the other nodes.
type UnknownFormatError struct {
	What string // "entry", "command", …
	Got  uint64
}

// Error names the unknown format.
func (e *UnknownFormatError) Error() string {
	return fmt.Sprintf("unknown %s %d: written by another version of Hizo; install that version on this node", e.What, e.Got)
}

// ErrMalformed means that data is not a valid encoding.
var ErrMalformed = errors.New("malformed encoding")

// handle holds the settings of the msgpack library. They never change.
var handle = func() *codec.MsgpackHandle {
	h := new(codec.MsgpackHandle)
	h.WriteExt = true // distinguishes strings from bytes
	h.StructToArray = true
	h.Canonical = true
	h.PositiveIntUnsigned = true // a number has one form, whatever the type of its field
	h.ErrorIfNoArrayExpand = true
	h.ErrorIfNoField = true
	h.MaxDepth = 16
	h.MaxInitLen = 256 // a false length can't allocate more than this
	return h
}()

var (
	encoders = sync.Pool{New: func() any { return codec.NewEncoderBytes(nil, handle) }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, handle) }}
)

// bodySince is the feature level that the content of a body needs.
func bodySince(body Body) uint32 {
	if join, ok := body.(*MemberJoin); ok { // every member has to be able to check the signatures of the new one
		if _, algorithm, err := identity.Parse(join.Member.Key); err == nil {
			return algorithm.Level
		}
	}
	return 0
}

func encode(format byte, v any) []byte {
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

func decode(data []byte, v any) (err error) {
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

// newLike returns a new zero value of the type that example points to.
func newLike[T any](example T) T {
	return reflect.New(reflect.TypeOf(example).Elem()).Interface().(T)
}

func formatOf(what string, data []byte, known byte) error {
	if len(data) == 0 {
		return fmt.Errorf("%w: empty %s", ErrMalformed, what)
	}
	if data[0] != known {
		return &UnknownFormatError{What: what + " format", Got: uint64(data[0])}
	}
	return nil
}

// EncodeEntry encodes an entry for raft.Apply. The first byte is EntryFormat. It checks no limits.
func EncodeEntry(e Entry) []byte {
	if e.Time < 0 {
		return encode(EntryFormat, &e)
	}
	return writeEntry(&e)
}

// DecodeEntry decodes a result of EncodeEntry. The records stay encoded, and may share memory with
// data. It returns an *UnknownFormatError for another format byte, and ErrMalformed for invalid
// data or more than MaxRecords records.
func DecodeEntry(data []byte) (Entry, error) {
	var e Entry
	if err := formatOf("entry", data, EntryFormat); err != nil {
		return e, err
	}
	if !readEntry(data[1:], &e) {
		e = Entry{}
		if err := decode(data[1:], &e); err != nil {
			return e, err
		}
	}
	if len(e.Records) > MaxRecords {
		return e, fmt.Errorf("%w: %d records in one entry", ErrMalformed, len(e.Records))
	}
	return e, nil
}

// EncodeCommand encodes a command for Entry.Records. The caller must check the result against
// MaxRecord.
func EncodeCommand(c Command) []byte {
	return writeCommand(&storedCommand{
		Kind: c.Kind().Number, Principal: c.Principal, Request: c.Request, Fingerprint: c.Fingerprint, Term: c.Term,
		Reads: c.Reads, Audits: c.Audits, Body: EncodeBody(c.Body),
	})
}

// DecodeCommand decodes a result of EncodeCommand. The command may share memory with data. It
// returns an *UnknownFormatError for an unknown format or kind, and ErrMalformed for invalid data
// or more than MaxRecord bytes.
func DecodeCommand(data []byte) (Command, error) {
	c, _, err := decodeCommand(data)
	return c, err
}

// decodeCommand also returns the kind. If there is a kind and an error, only the body can't be
// decoded.
func decodeCommand(data []byte) (Command, *Kind, error) {
	if len(data) > MaxRecord {
		return Command{}, nil, fmt.Errorf("%w: a record of %d bytes, at most %d", ErrMalformed, len(data), MaxRecord)
	}
	if err := formatOf("command", data, CommandFormat); err != nil {
		return Command{}, nil, err
	}
	stored := storedCommand{}
	if !readCommand(data[1:], &stored) {
		stored = storedCommand{}
		if err := decode(data[1:], &stored); err != nil {
			return Command{}, nil, err
		}
	}
	kind := kindByNumber[stored.Kind]
	if kind == nil {
		return Command{}, nil, &UnknownFormatError{What: "command kind", Got: uint64(stored.Kind)}
	}
	c := Command{
		Principal: stored.Principal, Request: stored.Request, Fingerprint: stored.Fingerprint, Term: stored.Term,
		Reads: stored.Reads, Audits: stored.Audits,
	}
	var err error
	c.Body, err = kind.decodeBody(stored.Body)
	return c, kind, err
}

// EncodeBody encodes a body as it is stored in the log. The encoding of nil is nil.
func EncodeBody(body Body) []byte {
	if body == nil {
		return nil
	}
	if read, ok := body.(*ReadVersions); ok && read.Refs != nil {
		return writeReadVersions(read)
	}
	return encode(BodyFormat, body)
}

func (k *Kind) decodeBody(data []byte) (Body, error) {
	body := k.newBody()
	if body == nil {
		if len(data) != 0 {
			return nil, fmt.Errorf("%w: kind %d has no body", ErrMalformed, k.Number)
		}
		return nil, nil
	}
	if err := formatOf("body", data, BodyFormat); err != nil {
		return nil, err
	}
	if read, ok := body.(*ReadVersions); ok {
		if readReadVersions(data[1:], read) {
			return read, nil
		}
		*read = ReadVersions{}
	}
	if err := decode(data[1:], body); err != nil {
		return nil, err
	}
	return body, nil
}

func be32(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }
func be64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
