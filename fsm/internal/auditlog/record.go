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
	// Generation is the generation of the key that encrypted the Private field. It is 0 if Private
	// is empty or was encrypted to the cluster's audit public key.
	Generation uint32
	Private    []byte // ciphertext of the client's address, claims, reason and request ID
	Parts      []Part // additional actions of the same command, such as secrets read at login

	// PartNumber is the 1-based position in Parts from which Expand created this record. It is 0
	// for a record that was not created from a Part. It is not stored.
	PartNumber uint32
	whole      *Record // in a result of Expand, the original record; otherwise nil
}

// Part describes an additional action in a record that covers several actions. All other fields,
// such as the principal and the time, are those of the record.
type Part struct {
	Action   string
	Resource string
	Version  uint32
	Policies []string
	Detail   string
}

// Expand splits r into one record per action. The first result is r itself without its Parts. It is
// followed by one record for each element of r.Parts. All results have the same Seq. If r has no
// Parts, the only result is r.
func (r Record) Expand() []Record {
	if len(r.Parts) == 0 {
		return []Record{r}
	}
	whole := r
	r.Parts, r.whole = nil, &whole
	all := append(make([]Record, 0, 1+len(whole.Parts)), r)
	for _, p := range whole.Parts {
		r.Action, r.Resource, r.Version, r.Policies, r.Detail = p.Action, p.Resource, p.Version, p.Policies, p.Detail
		r.PartNumber++
		all = append(all, r)
	}
	return all
}

// Whole is the inverse of Expand: it returns the record as the log stores it, including Parts. To
// decrypt the Private field, use the record that Whole returns. The ciphertext is bound to the
// action and resource of that stored record.
func (r Record) Whole() Record {
	if r.whole != nil {
		return *r.whole
	}
	return r
}

// leafFormat is the first byte of every leaf.
const leafFormat = 1

// LeafBytes returns the canonical encoding of an audit record. These bytes are hashed into the
// Merkle tree (RFC 6962 section 2.1), and are included in audit exports. The format is
//
//	format ‖ private ‖ seq ‖ index ‖ time ‖ principal ‖ action ‖ resource ‖ version ‖ decision ‖ policies ‖
//	outcome ‖ detail ‖ count ‖ generation [ ‖ parts ]
//	part: action ‖ resource ‖ version ‖ policies ‖ detail
//
// where numbers are unsigned varints in their shortest form. Strings and lists are prefixed with
// their length. An empty list of parts is left out. If r is a result of Expand, LeafBytes encodes
// the original record.
func (r Record) LeafBytes() []byte {
	r = r.Whole()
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
	b = appendList(b, r.Policies)
	b = append(b, byte(r.Outcome))
	b = appendPrefixed(b, r.Detail)
	b = binary.AppendUvarint(b, uint64(r.Count))
	b = binary.AppendUvarint(b, uint64(r.Generation))
	if len(r.Parts) == 0 {
		return b
	}
	const usualPartSize = 64
	b = binary.AppendUvarint(slices.Grow(b, usualPartSize*len(r.Parts)), uint64(len(r.Parts)))
	for i := range r.Parts {
		p := &r.Parts[i]
		b = appendPrefixed(appendPrefixed(b, p.Action), p.Resource)
		b = binary.AppendUvarint(b, uint64(p.Version))
		b = appendPrefixed(appendList(b, p.Policies), p.Detail)
	}
	return b
}

func appendList(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = appendPrefixed(b, s)
	}
	return b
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

// readTrailer reads the trailer of an encoded record into r. The trailer consists of the Version
// field and all fields after it.
func (d *leafReader) readTrailer(r *Record) {
	r.Version = d.readUint32()
	r.Decision = Decision(d.readByte())
	r.Policies = d.readList()
	r.Outcome = Code(d.readByte())
	r.Detail = d.readString()
	r.Count, r.Generation = d.readUint32(), d.readUint32()
	if len(d.rest) == 0 {
		return
	}
	n := d.readCount()
	d.failed = d.failed || n == 0 // an empty list must be left out
	for ; n > 0 && !d.failed; n-- {
		r.Parts = append(r.Parts, Part{d.readString(), d.readString(), d.readUint32(), d.readList(), d.readString()})
	}
}

// splitTrailer splits the trailer of an encoded record, which starts at the Version field, into two
// pieces. `own` holds the record's own fields, and `parts` holds the encoded Record.Parts.
// splitTrailer does not allocate.
func splitTrailer(trailer []byte) (own, parts []byte) {
	d := leafReader{rest: trailer}
	d.readUvarint() // version
	d.readByte()    // decision
	d.skipList()    // policies
	d.readByte()    // outcome
	d.readBytes()   // detail
	d.readUvarint() // count
	d.readUvarint() // generation
	return trailer[:len(trailer)-len(d.rest)], d.rest
}

// eachPartName calls visit with the action and the resource of each Part in an encoded Record.Parts
// list.
func eachPartName(parts []byte, visit func(action, resource []byte)) {
	d := leafReader{rest: parts}
	for n := d.readCount(); n > 0 && !d.failed; n-- {
		visit(d.readBytes(), d.readBytes())
		d.readUvarint() // version
		d.skipList()    // policies
		d.readBytes()   // detail
	}
}

// readCount reads the length of a list.
func (d *leafReader) readCount() int {
	n := d.readUvarint()
	if n > uint64(len(d.rest)) {
		d.failed = true
		return 0
	}
	return int(n)
}

func (d *leafReader) readList() (list []string) {
	if n := d.readCount(); n > 0 {
		list = make([]string, n)
	}
	for i := range list {
		list[i] = d.readString()
	}
	return list
}

func (d *leafReader) skipList() {
	for range d.readCount() {
		d.readBytes()
	}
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
