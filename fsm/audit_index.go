package fsm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// AuditQuery selects audit records. A record has to match one name of each list that is not empty.
// A name that ends with a slash matches all names that begin with it.
type AuditQuery struct {
	Principals, Resources, Actions []string
	// Where, if it is set, has to accept the record too. It sees only Version, Decision, Policies,
	// Outcome, Detail, Count and Generation, because its result is reused for all records that
	// agree in these.
	Where func(AuditRecord) bool
	// Distinct lets the search leave out a record if it has yielded one that differs only in Seq,
	// Index, Time and Private. Some repetitions remain. The search keeps some bytes for each record
	// that it yields.
	Distinct bool

	answers map[string]bool // of Where during one search, by the text of columnRest; nil: none are kept
}

// maxAnswers bounds AuditQuery.answers.
const maxAnswers = 1024

// accepts asks Where about a text of columnRest.
func (q *AuditQuery) accepts(text []byte) bool {
	answer, known := q.answers[string(text)]
	if known {
		return answer
	}
	var r AuditRecord
	rest := leafReader{rest: text}
	rest.fromVersion(&r)
	answer = rest.failed || q.Where(r) // ParseLeaf reports a malformed record
	if len(q.answers) == maxAnswers {
		clear(q.answers)
	}
	if q.answers != nil {
		q.answers[string(text)] = answer
	}
	return answer
}

// yielded has a 64-bit hash of the records of one search. The seed is random, so nobody can hide a
// record behind another one.
type yielded struct {
	seed   maphash.Seed
	hashes map[uint64]bool
	recent [1024]uint64 // some of hashes, by their low bits; faster than the map
	last   [columns]hashedTexts
}

// hashedTexts is a column's texts in the pack before. If a job repeats its reads, the next pack has
// the same.
type hashedTexts struct {
	stored []byte
	hashes [packSize]uint64
}

// keepNew returns the newest row of each kind of record that is not known yet. rows are oldest
// first, and so is the result.
func (y *yielded) keepNew(public []byte, rows []int) (kept []int, _ error) {
	d := leafReader{rest: public[1:]}
	var ofRow [packSize]uint64
	for c := range columns {
		var of [packSize]byte
		texts, last := d.column(&of), &y.last[c]
		if !bytes.Equal(texts.rest, last.stored) {
			last.stored = append(last.stored[:0], texts.rest...)
			texts.eachText(func(i int, text []byte) { last.hashes[i] = maphash.Bytes(y.seed, text) })
		}
		if texts.failed {
			return nil, ErrMalformed
		}
		for _, row := range rows {
			ofRow[row] = 31*ofRow[row] + last.hashes[of[row]]
		}
	}
	for _, row := range slices.Backward(rows) {
		h := ofRow[row]
		recent := &y.recent[h%uint64(len(y.recent))]
		if *recent != h && !y.hashes[h] {
			y.hashes[h], kept = true, append(kept, row)
		}
		*recent = h
	}
	slices.Reverse(kept)
	return kept, nil
}

func (q *AuditQuery) names() [columnRest][]string {
	return [...][]string{columnPrincipal: q.Principals, columnAction: q.Actions, columnResource: q.Resources}
}

func matchesName[T string | []byte](names []string, text T) bool {
	for _, name := range names {
		if (len(text) == len(name) || len(text) > len(name) && strings.HasSuffix(name, "/")) && string(text[:len(name)]) == name {
			return true
		}
	}
	return len(names) == 0
}

func (q *AuditQuery) matches(r AuditRecord) bool {
	named := matchesName(q.Principals, r.Principal) && matchesName(q.Actions, r.Action) && matchesName(q.Resources, r.Resource)
	r.Seq, r.Index, r.Time, r.Principal, r.Action, r.Resource, r.Private = 0, 0, 0, "", "", "", nil // as in a pack
	return named && (q.Where == nil || q.Where(r))
}

// rows appends the records that match in the public part of a pack, oldest first. It decodes only
// the columns that q asks about.
func (q *AuditQuery) rows(rows []int, public []byte) ([]int, error) {
	if err := formatOf("audit pack", public, packFormat); err != nil {
		return nil, err
	}
	d, names := leafReader{rest: public[1:]}, q.names()
	var refused [packSize]bool
	for c := range columns {
		var of [packSize]byte
		var unwanted [packSize]bool
		texts := d.column(&of)
		switch {
		case c < columnRest && len(names[c]) > 0:
			texts.eachText(func(i int, text []byte) { unwanted[i] = !matchesName(names[c], text) })
		case c == columnRest && q.Where != nil && slices.Contains(refused[:], false):
			texts.eachText(func(i int, text []byte) { unwanted[i] = !q.accepts(text) })
		}
		if texts.failed {
			return nil, ErrMalformed
		}
		if unwanted == [packSize]bool{} {
			continue
		}
		for row, i := range of {
			refused[row] = refused[row] || unwanted[i]
		}
	}
	for row := range refused {
		if !refused[row] {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// publicParts returns a function that reads the public part of a pack, which is valid until the
// next call. For the pack before the last one, that costs a fraction of get.
func (l *logReader) publicParts() (read func(first uint64) ([]byte, error), _ io.Closer, _ error) {
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: numberedKey(prefixPack, 0), UpperBound: numberedKey(prefixPack, l.Packed)})
	at := func(first uint64) bool {
		return it.Valid() && binary.BigEndian.Uint64(it.Key()[len(prefixPack):]) == first
	}
	return func(first uint64) ([]byte, error) {
		if at(first + packSize) {
			it.Prev()
		} else {
			it.SeekGE(numberedKey(prefixPack, first))
		}
		if !at(first) {
			return nil, cmp.Or(it.Error(), pebble.ErrNotFound)
		}
		return it.ValueAndErr()
	}, it, err
}

// matching lists the records of a pack that match, oldest first. If there are any, it returns the
// whole pack too. known may be nil.
func (l *logReader) matching(first uint64, read func(uint64) ([]byte, error), q *AuditQuery, known *yielded, buffer []int) (p *pack, rows []int, _ error) {
	public, err := read(first)
	if err == nil {
		rows, err = q.rows(buffer, public)
	}
	if len(rows) > 0 && known != nil {
		rows, err = known.keepNew(public, rows)
	}
	if len(rows) > 0 {
		p, err = decodePack(first, public)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("audit log: %s%d: %w", prefixPack, first, err)
	}
	if p != nil {
		err = l.readPrivate(p)
	}
	return p, rows, err
}

// The index is a Bloom filter for each pack. Its terms are the principals, actions and resources,
// and their prefixes up to each slash. About 1 filter in 100 claims a term that its pack lacks. All
// of this is part of packFormat.
const (
	filterBitsPerTerm = 10
	filterProbes      = 6
)

// term is the 64-bit FNV-1a hash of a column's number and a name.
type term uint64

func newTerm(column int) term { return term(14695981039346656037).add(byte(column)) }

func (t term) add(b byte) term { return (t ^ term(b)) * 1099511628211 }

// bits are the term's places in a filter of size bytes. They depend on the pack's first record,
// because otherwise a false claim would be repeated by all packs with the same names. The mixing is
// that of SplitMix64.
func (t term) bits(first uint64, size int) (places [filterProbes]uint64) {
	for i := range places {
		h := uint64(t) + (first+uint64(i))*0x9e3779b97f4a7c15
		h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
		h = (h ^ h>>27) * 0x94d049bb133111eb
		places[i] = h >> 32 * uint64(size*8) >> 32
	}
	return places
}

func (t term) in(first uint64, filter []byte) bool {
	for _, bit := range t.bits(first, len(filter)) {
		if filter[bit/8]&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}

func (p *pack) filter() []byte {
	terms := make([]term, 0, 4*packSize)
	for c := range columnRest {
		var before []byte
		for _, text := range p.columns[c].texts {
			t, known := newTerm(c), sharedStart(before, text)
			for i, b := range text {
				if t = t.add(b); b == '/' && i >= known {
					terms = append(terms, t)
				}
			}
			terms, before = append(terms, t), text
		}
	}
	filter := make([]byte, 8+len(terms)*filterBitsPerTerm/8)
	for _, t := range terms {
		for _, bit := range t.bits(p.first, len(filter)) {
			filter[bit/8] |= 1 << (bit % 8)
		}
	}
	return filter
}

// byFilter returns a function that says whether a pack can have records that match.
func (q *AuditQuery) byFilter() func(first uint64, filter []byte) bool {
	var terms [columnRest][]term
	for c, names := range q.names() {
		for _, name := range names {
			t := newTerm(c)
			for _, b := range []byte(name) {
				t = t.add(b)
			}
			terms[c] = append(terms[c], t)
		}
	}
	return func(first uint64, filter []byte) bool {
		for _, oneOf := range terms {
			if len(oneOf) > 0 && !slices.ContainsFunc(oneOf, func(t term) bool { return t.in(first, filter) }) {
				return false
			}
		}
		return true
	}
}

// AuditFind yields the matching records of a span, newest first, back to AuditFirst. It reads only
// the blocks that the index selects, and the records that are not in a block yet. The sequence
// stops at the first error: that of ctx, ErrMalformed for damaged data, or that of a closed store
// or of Pebble.
func (s *Store) AuditFind(ctx context.Context, in AuditSpan, q AuditQuery) iter.Seq2[AuditRecord, error] {
	return records(s, in, func(l *logReader, visit func(AuditRecord) error) error {
		from := max(in.From, l.First)
		err := l.each(prefixLeaf, max(from, l.Packed), in.To, true, func(_ uint64, leaf []byte) error {
			r, err := ParseLeaf(leaf)
			if err == nil && q.matches(r) {
				err = visit(r)
			}
			return cmp.Or(err, ctx.Err())
		})
		if err != nil || packStart(from) >= l.Packed {
			return err
		}
		read, parts, err := l.publicParts()
		if err != nil {
			return err
		}
		defer parts.Close()
		possible, buffer := q.byFilter(), make([]int, 0, packSize)
		q.answers = map[string]bool{}
		var leaf []byte
		var known *yielded
		return l.each(prefixIndex, packStart(from), min(in.To, l.Packed), true, func(first uint64, filter []byte) error {
			if len(filter) == 0 {
				return fmt.Errorf("index of the audit records from %d on: %w", first, ErrMalformed)
			}
			if !possible(first, filter) {
				return ctx.Err()
			}
			if q.Distinct && known == nil && first+packSize <= in.To { // records above the span must not count
				known = &yielded{seed: maphash.MakeSeed(), hashes: map[uint64]bool{}}
			}
			p, rows, err := l.matching(first, read, &q, known, buffer)
			if err != nil {
				return err
			}
			for _, row := range slices.Backward(rows) {
				if seq := first + uint64(row); seq < from || seq >= in.To {
					continue
				}
				leaf = p.appendLeaf(leaf[:0], row)
				if err := visitParsed(leaf, visit); err != nil {
					return err
				}
			}
			return ctx.Err()
		})
	})
}
