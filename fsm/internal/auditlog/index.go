package auditlog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"io"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/hizo/hizo/fsm/internal/db"
	"github.com/hizo/hizo/fsm/internal/format"
)

// Query selects audit records. For each non-empty list, the corresponding field of a record must
// match one of the listed names. A name that ends in a slash matches as a prefix.
type Query struct {
	Principals, Resources, Actions []string
	// Where is an optional additional filter. In the record that it receives, only Version,
	// Decision, Policies, Outcome, Detail, Count and Generation are set. Its result is reused for
	// all records with the same values in those fields.
	Where func(Record) bool
	// Distinct allows the search to skip records that differ from an earlier result only in Seq,
	// Index, Time and Private. This is best effort, so some duplicates remain. It costs a few bytes
	// of memory per result.
	Distinct bool

	// caches the results of Where, keyed by the encoded fields; nil disables caching
	whereCache map[string]bool
}

// maxWhereCache is the maximum number of entries in Query.whereCache.
const maxWhereCache = 1024

// matchesWhere evaluates the q.Where filter. The `text` argument is the encoding of the record
// fields that the filter may use (see columnRest).
func (q *Query) matchesWhere(text []byte) bool {
	match, known := q.whereCache[string(text)]
	if known {
		return match
	}
	var r Record
	rest := leafReader{rest: text}
	rest.readTrailer(&r)
	// treat a malformed record as a match, so that ParseLeaf reports it later
	match = rest.failed || q.Where(r)
	if len(q.whereCache) == maxWhereCache {
		clear(q.whereCache)
	}
	if q.whereCache != nil {
		q.whereCache[string(text)] = match
	}
	return match
}

// seenRecords holds a 64-bit hash of each record that a search has returned. The seed is random, so
// an attacker cannot hide a record by causing a collision.
type seenRecords struct {
	seed   maphash.Seed
	hashes map[uint64]bool
	recent [1024]uint64 // direct-mapped cache that saves lookups in the hashes map
	last   [columns]hashedTexts
}

// hashedTexts caches the hashes of a column's values from the previous block. Consecutive blocks
// often have the same values, because jobs repeat their reads.
type hashedTexts struct {
	stored []byte
	hashes [BlockSize]uint64
}

// keepNew filters a block's row numbers, keeping only records that were not seen before. Of
// duplicates within the block, it keeps the newest. The input and the result are both ordered
// oldest first.
func (y *seenRecords) keepNew(public []byte, rows []int) (kept []int, _ error) {
	d := leafReader{rest: public[1:]}
	var ofRow [BlockSize]uint64
	for c := range columns {
		var of [BlockSize]byte
		texts, last := d.readColumn(&of), &y.last[c]
		if !bytes.Equal(texts.rest, last.stored) {
			last.stored = append(last.stored[:0], texts.rest...)
			texts.eachText(func(i int, text []byte) { last.hashes[i] = maphash.Bytes(y.seed, text) })
		}
		if texts.failed {
			return nil, format.ErrMalformed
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

func (q *Query) names() [columnRest][]string {
	return [...][]string{columnPrincipal: q.Principals, columnAction: q.Actions, columnResource: q.Resources}
}

func matchesName[T string | []byte](names []string, text T) bool {
	for _, name := range names {
		if (len(text) == len(name) || len(text) > len(name) && strings.HasSuffix(name, "/")) &&
			string(text[:len(name)]) == name {
			return true
		}
	}
	return len(names) == 0
}

func (q *Query) matches(r Record) bool {
	named := matchesName(q.Principals, r.Principal) && matchesName(q.Actions, r.Action) &&
		matchesName(q.Resources, r.Resource)
	// When a block is searched, the q.Where filter does not receive these fields. Clear them here
	// too, so that the filter always sees the same input.
	r.Seq, r.Index, r.Time, r.Principal, r.Action, r.Resource, r.Private = 0, 0, 0, "", "", "", nil
	return named && (q.Where == nil || q.Where(r))
}

// matchingRows scans the unencrypted part of a block, and appends the row numbers of matching
// records to rows, oldest first. It decodes only the columns that q filters on.
func (q *Query) matchingRows(rows []int, public []byte) ([]int, error) {
	if err := format.Check("audit block", public, blockFormat); err != nil {
		return nil, err
	}
	d, names := leafReader{rest: public[1:]}, q.names()
	var excluded [BlockSize]bool
	for c := range columns {
		var of [BlockSize]byte
		var unwanted [BlockSize]bool
		texts := d.readColumn(&of)
		switch {
		case c < columnRest && len(names[c]) > 0:
			texts.eachText(func(i int, text []byte) { unwanted[i] = !matchesName(names[c], text) })
		case c == columnRest && q.Where != nil && slices.Contains(excluded[:], false):
			texts.eachText(func(i int, text []byte) { unwanted[i] = !q.matchesWhere(text) })
		}
		if texts.failed {
			return nil, format.ErrMalformed
		}
		if unwanted == [BlockSize]bool{} {
			continue
		}
		for row, i := range of {
			excluded[row] = excluded[row] || unwanted[i]
		}
	}
	for row := range excluded {
		if !excluded[row] {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// publicParts returns a function that reads the unencrypted part of a block. Each result is valid
// until the next call. The function reuses one iterator, so reading blocks in descending order is
// much cheaper than calling Reader.get for each.
func (l *Reader) publicParts() (read func(first uint64) ([]byte, error), _ io.Closer, _ error) {
	it, err := l.db.NewIter(&pebble.IterOptions{
		LowerBound: db.NumberedKey(prefixBlock, 0), UpperBound: db.NumberedKey(prefixBlock, l.InBlocks),
	})
	at := func(first uint64) bool {
		return it.Valid() && binary.BigEndian.Uint64(it.Key()[len(prefixBlock):]) == first
	}
	return func(first uint64) ([]byte, error) {
		if at(first + BlockSize) {
			it.Prev()
		} else {
			it.SeekGE(db.NumberedKey(prefixBlock, first))
		}
		if !at(first) {
			return nil, cmp.Or(it.Error(), pebble.ErrNotFound)
		}
		return it.ValueAndErr()
	}, it, err
}

// searchBlock returns the rows of a block that match q, oldest first. If any row matches, it also
// returns the decoded block. If the `known` argument is not nil, records that are already in that
// set are skipped.
func (l *Reader) searchBlock(
	first uint64, read func(uint64) ([]byte, error), q *Query, known *seenRecords, buffer []int,
) (p *block, rows []int, _ error) {
	public, err := read(first)
	if err == nil {
		rows, err = q.matchingRows(buffer, public)
	}
	if len(rows) > 0 && known != nil {
		rows, err = known.keepNew(public, rows)
	}
	if len(rows) > 0 {
		p, err = decodeBlock(first, public)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("audit log: %s%d: %w", prefixBlock, first, err)
	}
	if p != nil {
		err = l.readPrivate(p)
	}
	return p, rows, err
}

// The search index consists of one Bloom filter per block. A filter holds the block's principals,
// actions and resources, and their prefixes up to each slash. The false positive rate is about 1%.
// Changing these parameters requires a new blockFormat.
const (
	filterBitsPerTerm = 10
	filterProbes      = 6
)

// term is a Bloom filter entry: the 64-bit FNV-1a hash of a column number and a name.
type term uint64

func newTerm(column int) term { return term(14695981039346656037).add(byte(column)) }

func (t term) add(b byte) term { return (t ^ term(b)) * 1099511628211 }

// bitPositions returns the term's bit positions in a Bloom filter of the given size in bytes. The
// positions also depend on the block's first sequence number. Otherwise, a false positive would
// repeat in every block that contains the same names. The mixing function is that of SplitMix64.
func (t term) bitPositions(first uint64, size int) (positions [filterProbes]uint64) {
	for i := range positions {
		h := uint64(t) + (first+uint64(i))*0x9e3779b97f4a7c15
		h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
		h = (h ^ h>>27) * 0x94d049bb133111eb
		positions[i] = h >> 32 * uint64(size*8) >> 32
	}
	return positions
}

func (t term) inFilter(first uint64, filter []byte) bool {
	for _, bit := range t.bitPositions(first, len(filter)) {
		if filter[bit/8]&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}

func (p *block) filter() []byte {
	terms := make([]term, 0, 4*BlockSize)
	for c := range columnRest {
		var before []byte
		for _, text := range p.columns[c].texts {
			t, known := newTerm(c), commonPrefixLen(before, text)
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
		for _, bit := range t.bitPositions(p.first, len(filter)) {
			filter[bit/8] |= 1 << (bit % 8)
		}
	}
	return filter
}

// filterMatcher returns a function that tests a block's Bloom filter. The function reports whether
// the block may contain records that match q.
func (q *Query) filterMatcher() func(first uint64, filter []byte) bool {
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
			if len(oneOf) > 0 && !slices.ContainsFunc(oneOf, func(t term) bool { return t.inFilter(first, filter) }) {
				return false
			}
		}
		return true
	}
}

// Find visits the records in [from, to) that match q, newest first. It skips pruned records, and
// blocks whose Bloom filter rules out a match. It returns the first error from visit, ctx or
// Pebble, and format.ErrMalformed for damaged data.
func (l *Reader) Find(ctx context.Context, from, to uint64, q Query, visit func(Record) error) error {
	from = max(from, l.First)
	err := l.each(prefixLeaf, max(from, l.InBlocks), to, true, func(_ uint64, leaf []byte) error {
		r, err := ParseLeaf(leaf)
		if err == nil && q.matches(r) {
			err = visit(r)
		}
		return cmp.Or(err, ctx.Err())
	})
	if err != nil || BlockStart(from) >= l.InBlocks {
		return err
	}
	read, parts, err := l.publicParts()
	if err != nil {
		return err
	}
	defer parts.Close()
	possible, buffer := q.filterMatcher(), make([]int, 0, BlockSize)
	q.whereCache = map[string]bool{}
	var leaf []byte
	var known *seenRecords
	return l.each(prefixIndex, BlockStart(from), min(to, l.InBlocks), true, func(first uint64, filter []byte) error {
		if len(filter) == 0 {
			return fmt.Errorf("index of the audit records from %d on: %w", first, format.ErrMalformed)
		}
		if !possible(first, filter) {
			return ctx.Err()
		}
		// Do not deduplicate a block that extends past the end of the requested range. A record
		// outside the range could otherwise hide an identical record inside the range.
		if q.Distinct && known == nil && first+BlockSize <= to {
			known = &seenRecords{seed: maphash.MakeSeed(), hashes: map[uint64]bool{}}
		}
		p, rows, err := l.searchBlock(first, read, &q, known, buffer)
		if err != nil {
			return err
		}
		for _, row := range slices.Backward(rows) {
			if seq := first + uint64(row); seq < from || seq >= to {
				continue
			}
			leaf = p.appendLeaf(leaf[:0], row)
			if err := visitParsed(leaf, visit); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}

// BlockIndex reads the block that starts at the given record number. It returns a function that
// computes the block's Bloom filter, and the block's distinct principals, actions and resources.
// Benchmarks use it to compare index layouts.
func (l *Reader) BlockIndex(first uint64) (filter func() []byte, names [][][]byte, _ error) {
	p, err := l.readBlock(first)
	if err != nil {
		return nil, nil, err
	}
	for c := range columnRest {
		names = append(names, p.columns[c].texts)
	}
	return p.filter, names, nil
}
