package fsm

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// AuditRecord is one leaf of the audit tree.
type AuditRecord struct {
	Seq        uint64 // leaf number, from 0
	Index      uint64 // Raft index
	Time       int64
	Principal  string
	Action     string
	Resource   string
	Version    uint32
	Decision   Decision
	Policies   []string
	Outcome    Code
	Detail     string
	Count      uint32
	Generation uint32
	Private    []byte
}

// Actions of audit records that change who may sign checkpoints. Apply writes these records itself,
// and rejects other records with these actions, because an offline verifier learns the signers from
// them.
const (
	ActionGenesis = "genesis"
	ActionJoin    = "join"
	ActionApprove = "approve"
	ActionRemove  = "remove"
)

// leafFormat leads every leaf.
const leafFormat = 1

// LeafBytes returns the canonical encoding of an audit record. The audit tree hashes these bytes
// (RFC 6962 section 2.1), the store returns them, and exports have them. The form is
//
//	format ‖ private ‖ seq ‖ index ‖ time ‖ principal ‖ action ‖ resource ‖ version ‖ decision ‖ policies ‖
//	outcome ‖ detail ‖ count ‖ generation
//
// with numbers as unsigned varints of the shortest form. Strings and lists are prefixed with their
// length.
func (r AuditRecord) LeafBytes() []byte {
	return r.appendLeaf(make([]byte, 0, 96+len(r.Private)+len(r.Principal)+len(r.Resource)+len(r.Detail)))
}

func (r *AuditRecord) appendLeaf(b []byte) []byte {
	t := tuple(append(b, leafFormat)).bytes(r.Private)
	t = binary.AppendUvarint(t, r.Seq)
	t = binary.AppendUvarint(t, r.Index)
	t = binary.AppendUvarint(t, uint64(r.Time))
	t = t.text(r.Principal).text(r.Action).text(r.Resource)
	t = binary.AppendUvarint(t, uint64(r.Version))
	t = append(t, byte(r.Decision))
	t = binary.AppendUvarint(t, uint64(len(r.Policies)))
	for _, p := range r.Policies {
		t = t.text(p)
	}
	t = append(t, byte(r.Outcome))
	t = t.text(r.Detail)
	t = binary.AppendUvarint(t, uint64(r.Count))
	return binary.AppendUvarint(t, uint64(r.Generation))
}

// ParseLeaf decodes a result of LeafBytes. It returns an *UnknownFormatError for another format
// byte, and ErrMalformed for any other input that is not canonical.
func ParseLeaf(data []byte) (AuditRecord, error) {
	var r AuditRecord
	if err := formatOf("audit leaf", data, leafFormat); err != nil {
		return r, err
	}
	d := leafReader{rest: data[1:]}
	r.Private = slices.Clone(d.view())
	r.Seq, r.Index, r.Time = d.number(), d.number(), int64(d.number())
	r.Principal, r.Action, r.Resource = d.text(), d.text(), d.text()
	d.fromVersion(&r)
	if d.failed || len(d.rest) != 0 {
		return AuditRecord{}, fmt.Errorf("audit leaf: %w", ErrMalformed)
	}
	return r, nil
}

type leafReader struct {
	rest   []byte
	failed bool
}

// fromVersion reads the end of a leaf.
func (d *leafReader) fromVersion(r *AuditRecord) {
	r.Version = d.small()
	r.Decision = Decision(d.one())
	if n := d.number(); n > uint64(len(d.rest)) {
		d.failed = true
	} else if n > 0 {
		r.Policies = make([]string, n)
		for i := range r.Policies {
			r.Policies[i] = d.text()
		}
	}
	r.Outcome = Code(d.one())
	r.Detail = d.text()
	r.Count, r.Generation = d.small(), d.small()
}

func (d *leafReader) number() uint64 {
	n, used := binary.Uvarint(d.rest)
	// Longer forms of the same number are refused, so that each record has one form.
	if used <= 0 || used > 1 && d.rest[used-1] == 0 {
		d.failed, d.rest = true, nil
		return 0
	}
	d.rest = d.rest[used:]
	return n
}

func (d *leafReader) small() uint32 {
	n := d.number()
	if n > 1<<32-1 {
		d.failed = true
	}
	return uint32(n)
}

func (d *leafReader) one() byte {
	if len(d.rest) == 0 {
		d.failed = true
		return 0
	}
	b := d.rest[0]
	d.rest = d.rest[1:]
	return b
}

// view reads bytes without copying them.
func (d *leafReader) view() []byte {
	n := d.number()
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

func (d *leafReader) text() string { return string(d.view()) }
