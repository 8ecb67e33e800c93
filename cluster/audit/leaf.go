// Package audit verifies the audit log offline. It defines the canonical form of records (leaves),
// signed checkpoints and the export format.
//
// To keep the CLI small, the package imports neither the state machine (package fsm) nor any
// networking code. It therefore duplicates the record encoding of package fsm. A test checks that
// the two encodings match.
package audit

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strconv"

	"golang.org/x/mod/sumdb/tlog"
)

// Record is an audit record, which is one leaf of the audit tree.
type Record struct {
	Seq        uint64 // position in the audit log, starting at 0
	Index      uint64 // Raft log index
	Time       int64  // cluster time, Unix milliseconds
	Principal  string
	Action     string
	Resource   string
	Version    uint32
	Decision   uint8
	Policies   []string
	Outcome    uint8
	Detail     string
	Count      uint32 // number of identical attempts that this record summarizes; 0 means 1
	Generation uint32 // generation of the key that encrypts Sealed
	Sealed     []byte // encrypted part of the record, with fields such as the client address
	Parts      []Part // additional actions logged in this record, such as each secret given to a starting job
}

// Part is an additional action in an audit record. It shares the principal, the time and all other
// fields with the enclosing Record.
type Part struct {
	Action   string
	Resource string
	Version  uint32
	Policies []string
	Detail   string
}

// Expand returns one record per action: first a copy of r with Parts cleared, and then one record
// for each element of r.Parts. All have the same Seq. Do not compute Merkle tree leaves from the
// expanded records.
func (r Record) Expand() []Record {
	parts := r.Parts
	r.Parts = nil
	all := append(make([]Record, 0, 1+len(parts)), r)
	for _, p := range parts {
		r.Action, r.Resource, r.Version, r.Policies, r.Detail = p.Action, p.Resource, p.Version, p.Policies, p.Detail
		all = append(all, r)
	}
	return all
}

// ErrLeaf means that the input is not a validly encoded audit record.
var ErrLeaf = errors.New("not an audit leaf of a known format")

// leafFormat is the first byte of every leaf. The state machine writes the same layout
// (fsm.AuditRecord.LeafBytes):
//
//	format ‖ sealed ‖ seq ‖ index ‖ time ‖ principal ‖ action ‖ resource ‖ version ‖ decision ‖
//	policies ‖ outcome ‖ detail ‖ count ‖ generation [ ‖ parts ]
//	part: action ‖ resource ‖ version ‖ policies ‖ detail
//
// Integers are unsigned varints of minimal length. Strings and lists are length-prefixed. An empty
// list of parts is left out.
const leafFormat = 1

// Leaf returns the canonical bytes of a record.
func (r *Record) Leaf() []byte {
	b := append(make([]byte, 0, 128+len(r.Sealed)+len(r.Detail)), leafFormat)
	b = append(binary.AppendUvarint(b, uint64(len(r.Sealed))), r.Sealed...)
	b = binary.AppendUvarint(b, r.Seq)
	b = binary.AppendUvarint(b, r.Index)
	b = binary.AppendUvarint(b, uint64(r.Time))
	b = appendText(b, r.Principal)
	b = appendText(b, r.Action)
	b = appendText(b, r.Resource)
	b = binary.AppendUvarint(b, uint64(r.Version))
	b = append(b, r.Decision)
	b = appendTexts(b, r.Policies)
	b = append(b, r.Outcome)
	b = appendText(b, r.Detail)
	b = binary.AppendUvarint(b, uint64(r.Count))
	b = binary.AppendUvarint(b, uint64(r.Generation))
	if len(r.Parts) > 0 {
		b = binary.AppendUvarint(b, uint64(len(r.Parts)))
	}
	for _, p := range r.Parts {
		b = appendText(appendText(b, p.Action), p.Resource)
		b = binary.AppendUvarint(b, uint64(p.Version))
		b = appendText(appendTexts(b, p.Policies), p.Detail)
	}
	return b
}

func appendTexts(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = appendText(b, s)
	}
	return b
}

func appendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// ParseLeaf is the inverse of Leaf. It accepts only bytes that Leaf can write.
func ParseLeaf(leaf []byte) (Record, error) {
	if len(leaf) == 0 || leaf[0] != leafFormat {
		return Record{}, ErrLeaf
	}
	var r Record
	d := reader{rest: leaf[1:]}
	if sealed := d.readBytes(); len(sealed) > 0 {
		r.Sealed = slices.Clone(sealed)
	}
	r.Seq, r.Index, r.Time = d.uvarint(), d.uvarint(), int64(d.uvarint())
	r.Principal, r.Action, r.Resource = string(d.readBytes()), string(d.readBytes()), string(d.readBytes())
	r.Version, r.Decision, r.Policies = d.uvarint32(), d.readByte(), d.readTexts()
	r.Outcome, r.Detail, r.Count, r.Generation = d.readByte(), string(d.readBytes()), d.uvarint32(), d.uvarint32()
	if len(d.rest) > 0 {
		n := d.uvarint()
		d.bad = d.bad || n == 0 // an empty list must be left out
		for ; n > 0 && !d.bad; n-- {
			r.Parts = append(r.Parts, Part{
				string(d.readBytes()), string(d.readBytes()), d.uvarint32(), d.readTexts(), string(d.readBytes()),
			})
		}
	}
	if d.bad || len(d.rest) > 0 {
		return Record{}, ErrLeaf
	}
	return r, nil
}

// LeafHash is the hash of a leaf in the tree (RFC 6962, section 2.1).
func LeafHash(leaf []byte) tlog.Hash { return tlog.RecordHash(leaf) }

type reader struct {
	rest []byte
	bad  bool
}

func (d *reader) uvarint() uint64 {
	n, used := binary.Uvarint(d.rest)
	if used <= 0 || used > 1 && d.rest[used-1] == 0 { // reject non-minimal varints, so that a record has exactly one encoding
		d.bad, d.rest = true, nil
		return 0
	}
	d.rest = d.rest[used:]
	return n
}

func (d *reader) uvarint32() uint32 {
	n := d.uvarint()
	d.bad = d.bad || n > math.MaxUint32
	return uint32(n)
}

func (d *reader) readByte() uint8 {
	b := d.take(1)
	if b == nil {
		return 0
	}
	return b[0]
}

func (d *reader) readBytes() []byte { return d.take(d.uvarint()) }

func (d *reader) readTexts() (list []string) {
	for n := d.uvarint(); n > 0 && !d.bad; n-- {
		list = append(list, string(d.readBytes()))
	}
	return list
}

func (d *reader) take(n uint64) []byte {
	if d.bad || n > uint64(len(d.rest)) {
		d.bad, d.rest = true, nil
		return nil
	}
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}

// DecisionText returns the name of a decision. The numbers are part of the leaf format.
func DecisionText(d uint8) string {
	switch d {
	case 1:
		return "allowed"
	case 2:
		return "denied"
	case 3:
		return "failed"
	}
	return strconv.Itoa(int(d))
}

// outcomes maps an outcome code (fsm.Code) to its name. The codes are part of the leaf format.
var outcomes = [...]string{
	1: "ok", 2: "superseded", 3: "request-reused", 4: "request-expired", 5: "not-found", 6: "exists",
	7: "conflict", 8: "deleted", 9: "destroyed", 10: "expired", 11: "used", 12: "invalid",
	13: "last-security-engineer", 14: "key-exhausted", 15: "sealed", 16: "fenced", 17: "clock",
	18: "denied", 19: "initialized", 20: "limit", 21: "rotating", 22: "level",
}

// OutcomeText returns the name of an outcome.
func OutcomeText(o uint8) string {
	if int(o) < len(outcomes) && outcomes[o] != "" {
		return outcomes[o]
	}
	return strconv.Itoa(int(o))
}
