// Package auditlog stores the audit log in the state database: the records, their Merkle tree (RFC
// 6962), and an index for searches.
//
// A new record is first stored under its own database key. Once BlockSize records form a complete
// Merkle subtree, they are packed into one block. A block stores repeated values only once, and has
// a Bloom filter as its search index. Pruning deletes whole blocks.
//
// The package never commits anything. A Tx adds its changes to the batch of the Raft entry that
// package fsm is applying. The stored bytes are replicated state, so they must be deterministic.
package auditlog

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/hizo/hizo/fsm/internal/format"
)

// Decision is the authorization decision on a request, such as allowed or denied. Package fsm
// defines the values.
type Decision uint8

// Code is the result of applying a command. Package fsm defines the values.
type Code uint8

// Record is one audit record. It is a leaf of the audit log's Merkle tree.
type Record struct {
	Seq       uint64 // position in the audit log, starting at 0
	Index     uint64 // Raft index
	Time      int64  // cluster time, Unix milliseconds
	Principal string // caller, such as "user/alice"
	Action    string // operation, such as "reveal"
	Resource  string // object of the action, such as "VAULT/PATH"
	Version   uint32 // version of the secret; 0: none
	Decision  Decision
	Policies  []string // the policies that determined the decision
	Outcome   Code
	Detail    string // human-readable; never contains a secret
	Count     uint32 // number of attempts that the record represents; at least 1
	// generation of the key that encrypts Private; 0 if Private is empty or uses the audit public
	// key
	Generation uint32
	Private    []byte // ciphertext of the client's address, claims, reason and request ID
}

// leafFormat is the first byte of every leaf.
const leafFormat = 1

// LeafBytes returns the canonical encoding of an audit record. These bytes are hashed into the
// Merkle tree (RFC 6962 section 2.1), and are included in audit exports. The format is
//
//	format ‖ private ‖ seq ‖ index ‖ time ‖ principal ‖ action ‖ resource ‖ version ‖ decision ‖ policies ‖
//	outcome ‖ detail ‖ count ‖ generation
//
// where numbers are unsigned varints in their shortest form. Strings and lists are prefixed with
// their length.
func (r Record) LeafBytes() []byte {
	return r.appendLeaf(make([]byte, 0, 96+len(r.Private)+len(r.Principal)+len(r.Resource)+len(r.Detail)))
}

func (r *Record) appendLeaf(b []byte) []byte {
	b = appendPrefixed(append(b, leafFormat), r.Private)
	b = binary.AppendUvarint(b, r.Seq)
	b = binary.AppendUvarint(b, r.Index)
	b = binary.AppendUvarint(b, uint64(r.Time))
	b = appendPrefixed(b, r.Principal)
	b = appendPrefixed(b, r.Action)
	b = appendPrefixed(b, r.Resource)
	b = binary.AppendUvarint(b, uint64(r.Version))
	b = append(b, byte(r.Decision))
	b = binary.AppendUvarint(b, uint64(len(r.Policies)))
	for _, p := range r.Policies {
		b = appendPrefixed(b, p)
	}
	b = append(b, byte(r.Outcome))
	b = appendPrefixed(b, r.Detail)
	b = binary.AppendUvarint(b, uint64(r.Count))
	return binary.AppendUvarint(b, uint64(r.Generation))
}

// appendPrefixed appends the length of s as an unsigned varint, and then s.
func appendPrefixed[T string | []byte](b []byte, s T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// ParseLeaf decodes the output of LeafBytes. It returns a *format.UnknownError if the format byte
// is unknown, and format.ErrMalformed for any other input that is not canonical.
func ParseLeaf(data []byte) (Record, error) {
	var r Record
	if err := format.Check("audit leaf", data, leafFormat); err != nil {
		return r, err
	}
	d := leafReader{rest: data[1:]}
	r.Private = slices.Clone(d.readBytes())
	r.Seq, r.Index, r.Time = d.readUvarint(), d.readUvarint(), int64(d.readUvarint())
	r.Principal, r.Action, r.Resource = d.readString(), d.readString(), d.readString()
	d.readTrailer(&r)
	if d.failed || len(d.rest) != 0 {
		return Record{}, fmt.Errorf("audit leaf: %w", format.ErrMalformed)
	}
	return r, nil
}

type leafReader struct {
	rest   []byte
	failed bool
}

// readTrailer reads the last fields of a leaf, from Version on, into r.
func (d *leafReader) readTrailer(r *Record) {
	r.Version = d.readUint32()
	r.Decision = Decision(d.readByte())
	if n := d.readUvarint(); n > uint64(len(d.rest)) {
		d.failed = true
	} else if n > 0 {
		r.Policies = make([]string, n)
		for i := range r.Policies {
			r.Policies[i] = d.readString()
		}
	}
	r.Outcome = Code(d.readByte())
	r.Detail = d.readString()
	r.Count, r.Generation = d.readUint32(), d.readUint32()
}

func (d *leafReader) readUvarint() uint64 {
	n, used := binary.Uvarint(d.rest)
	// Reject non-minimal varints, so that each record has exactly one encoding.
	if used <= 0 || used > 1 && d.rest[used-1] == 0 {
		d.failed, d.rest = true, nil
		return 0
	}
	d.rest = d.rest[used:]
	return n
}

func (d *leafReader) readUint32() uint32 {
	n := d.readUvarint()
	if n > 1<<32-1 {
		d.failed = true
	}
	return uint32(n)
}

func (d *leafReader) readByte() byte {
	if len(d.rest) == 0 {
		d.failed = true
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

// readBytes reads a length-prefixed byte string. The result shares memory with the input.
func (d *leafReader) readBytes() []byte {
	n := d.readUvarint()
	if n > uint64(len(d.rest)) {
		d.failed, d.rest = true, nil
		return nil
	}
	if n == 0 {
		return nil
	}
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}

func (d *leafReader) readString() string { return string(d.readBytes()) }
