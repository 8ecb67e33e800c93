package fsm

import (
	"encoding/binary"
	"fmt"
	"reflect"

	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/fsm/internal/format"
)

// Package internal/format describes the encoding of entries, commands and stored objects.

// BodyFormat is the format version of command bodies this build writes.
const BodyFormat = 2

// objectFormat is the format version of stored objects this build writes.
const objectFormat = 2

// UnknownFormatError means that data was written by another version of Hizo. A node cannot skip
// such data, because its state would diverge from that of the other nodes. The `What` field names
// the kind of data, and the `Got` field is the format number.
type UnknownFormatError = format.UnknownError

// ErrMalformed means that data is not a valid encoding.
var ErrMalformed = format.ErrMalformed

// bodySince returns the lowest cluster feature level at which the field values in a command body
// are allowed. It returns 0 if they are allowed at every level.
func bodySince(body Body) uint32 {
	if join, ok := body.(*MemberJoin); ok { // all members must support the new member's signature algorithm
		if _, algorithm, err := identity.Parse(join.Member.Key); err == nil {
			return algorithm.Level
		}
	}
	return 0
}

// newLike takes a pointer, and returns a pointer to a new zero value of the same type.
func newLike[T any](example T) T {
	return reflect.New(reflect.TypeOf(example).Elem()).Interface().(T)
}

// EncodeEntry encodes an entry for raft.Apply. The first byte is EntryFormat. EncodeEntry does not
// enforce any size limits.
func EncodeEntry(e Entry) []byte {
	if e.Time < 0 {
		return format.Encode(EntryFormat, &e)
	}
	return writeEntry(&e)
}

// DecodeEntry decodes a result of EncodeEntry. The records stay encoded, and may share memory with
// data. It returns an *UnknownFormatError for another format byte, and ErrMalformed for invalid
// data or more than MaxRecords records.
func DecodeEntry(data []byte) (Entry, error) {
	var e Entry
	if err := format.Check("entry", data, EntryFormat); err != nil {
		return e, err
	}
	if !readEntry(data[1:], &e) {
		e = Entry{}
		if err := format.Decode(data[1:], &e); err != nil {
			return e, err
		}
	}
	if len(e.Records) > MaxRecords {
		return e, fmt.Errorf("%w: %d records in one entry", ErrMalformed, len(e.Records))
	}
	return e, nil
}

// EncodeCommand encodes a command for Entry.Records. The caller must check that the result is at
// most MaxRecord bytes long.
func EncodeCommand(c Command) []byte {
	return writeCommand(&storedCommand{
		Kind: c.Kind().Number, Principal: c.Principal, Request: c.Request, Fingerprint: c.Fingerprint, Term: c.Term,
		Reads: c.Reads, Audits: c.Audits, Body: EncodeBody(c.Body), Attempt: c.Attempt,
	})
}

// DecodeCommand decodes a result of EncodeCommand. The command may share memory with data. It
// returns an *UnknownFormatError for an unknown format or kind, and ErrMalformed for invalid data
// or more than MaxRecord bytes.
func DecodeCommand(data []byte) (Command, error) {
	c, _, err := decodeCommand(data)
	return c, err
}

// decodeCommand is like DecodeCommand, but also returns the command's kind. If it returns both a
// kind and an error, only the body is malformed.
func decodeCommand(data []byte) (Command, *Kind, error) {
	if len(data) > MaxRecord {
		return Command{}, nil, fmt.Errorf("%w: a record of %d bytes, at most %d", ErrMalformed, len(data), MaxRecord)
	}
	if err := format.Check("command", data, CommandFormat); err != nil {
		return Command{}, nil, err
	}
	stored := storedCommand{}
	if !readCommand(data[1:], &stored) {
		stored = storedCommand{}
		if err := format.Decode(data[1:], &stored); err != nil {
			return Command{}, nil, err
		}
	}
	kind := kindByNumber[stored.Kind]
	if kind == nil {
		return Command{}, nil, &UnknownFormatError{What: "command kind", Got: uint64(stored.Kind)}
	}
	c := Command{
		Principal: stored.Principal, Request: stored.Request, Fingerprint: stored.Fingerprint, Term: stored.Term,
		Reads: stored.Reads, Audits: stored.Audits, Attempt: stored.Attempt,
	}
	var err error
	c.Body, err = kind.decodeBody(stored.Body)
	return c, kind, err
}

// EncodeBody encodes a command's body as it is stored in the Raft log. It returns nil for a nil
// body.
func EncodeBody(body Body) []byte {
	if body == nil {
		return nil
	}
	if read, ok := body.(*ReadVersions); ok && read.Refs != nil {
		return writeReadVersions(read)
	}
	return format.Encode(BodyFormat, body)
}

func (k *Kind) decodeBody(data []byte) (Body, error) {
	body := k.newBody()
	if body == nil {
		if len(data) != 0 {
			return nil, fmt.Errorf("%w: kind %d has no body", ErrMalformed, k.Number)
		}
		return nil, nil
	}
	if err := format.Check("body", data, BodyFormat); err != nil {
		return nil, err
	}
	if read, ok := body.(*ReadVersions); ok {
		if readReadVersions(data[1:], read) {
			return read, nil
		}
		*read = ReadVersions{}
	}
	if err := format.Decode(data[1:], body); err != nil {
		return nil, err
	}
	return body, nil
}

func be32(n uint32) []byte { return binary.BigEndian.AppendUint32(nil, n) }
func be64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
