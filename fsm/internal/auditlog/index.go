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

// Query selects audit records. A record must match one name in each non-empty list. A name that
// ends in a slash matches as a prefix. If a record covers several actions (Record.Parts), each
// action is matched separately.
type Query struct {
	Principals, Resources, Actions []string
	// Where is an optional additional filter. It receives a Record in which only Version, Decision,
	// Policies, Outcome, Detail, Count and Generation are set. Its result is cached for records
	// with the same values in these fields.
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

// matchesWhere reports whether a record passes the q.Where filter. The `text` argument holds the
// record's encoded fields from Version to Generation.
func (q *Query) matchesWhere(text []byte) bool {
	match, known := q.whereCache[string(text)]
	if known {
		return match
	}
	var r Record
	rest := leafReader{rest: text}
	rest.readTrailer(&r)
	// Treat a malformed record as a match, so that the search decodes it and ParseLeaf reports the
	// error.
	match = rest.failed || q.Where(r)
	if len(q.whereCache) == maxWhereCache {
		clear(q.whereCache)
	}
	if q.whereCache != nil {
		q.whereCache[string(text)] = match
	}
	return match
}

// seenRecords holds a 64-bit hash of each audit record that a search has returned, so that the
// search can skip duplicates. The hash seed is random, so an attacker cannot hide a record by
// causing a collision.
type seenRecords struct {
	seed   maphash.Seed
	hashes map[uint64]bool
	recent [1024]uint64 // direct-mapped cache that saves lookups in the hashes map
	last   [columns]hashedTexts
}

// hashedTexts caches the hashes of one column's values from the previously searched block. The
// cache helps because consecutive blocks often contain the same values.
type hashedTexts struct {
	stored []byte
	hashes [BlockSize]uint64
}

// keepNew filters `rows`, a list of row numbers in a block, and keeps the rows whose records the
// search has not seen before. Of several identical records in the block, it keeps only the newest.
// The input and the result are ordered oldest first.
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
	// Pass only these fields to q.Where. The other search path, for records packed into blocks,
	// decodes only these fields, and both paths must give q.Where the same input.
	return named && (q.Where == nil || q.Where(Record{
		Version: r.Version, Decision: r.Decision, Policies: r.Policies, Outcome: r.Outcome, Detail: r.Detail,
		Count: r.Count, Generation: r.Generation,
	}))
}

// visitMatches splits r into one record per action, and visits those that match q, in reverse
// order.
func (q *Query) visitMatches(r Record, visit func(Record) error) error {
	for _, one := range slices.Backward(r.Expand()) {
		if !q.matches(one) {
			continue
		}
		if err := visit(one); err != nil {
			return err
		}
	}
	return nil
}

// matchesPart reports whether any of a record's additional actions (Record.Parts) matches q. It
// ignores q.Principals. The `text` argument is the end of the encoded record, starting at the
// Version field. The `parts` argument is only the encoded Record.Parts.
func (q *Query) matchesPart(text, parts []byte) (named bool) {
	eachPartName(parts, func(action, resource []byte) {
		named = named || matchesName(q.Resources, resource) && matchesName(q.Actions, action)
	})
	if !named || q.Where == nil {
		return named
	}
	var r Record
	rest := leafReader{rest: text}
	rest.readTrailer(&r)
	anyone := Query{Actions: q.Actions, Resources: q.Resources, Where: q.Where}
	return rest.failed || slices.ContainsFunc(r.Expand()[1:], anyone.matches)
}

// matchingRows scans a block's unencrypted data, and appends the row numbers of the records that
// match q, oldest first. A record also matches if one of its additional actions (Record.Parts)
// does. Only the columns that q needs are decoded.
func (q *Query) matchingRows(rows []int, public []byte) ([]int, error) {
	if err := format.Check("audit block", public, blockFormat); err != nil {
		return nil, err
	}
	d, names := leafReader{rest: public[1:]}, q.names()
	// These arrays have one element per row. A row matches if the record's own fields match
	// (`excluded` is false). It also matches if the principal matches (`otherPrincipal` is false)
	// and one of the record's Parts matches (`byPart` is true).
	var excluded, otherPrincipal, byPart [BlockSize]bool
	filtered := len(q.Actions) > 0 || len(q.Resources) > 0 || q.Where != nil
	for c := range columns {
		var of [BlockSize]byte
		var unwanted, partWanted [BlockSize]bool
		texts := d.readColumn(&of)
		switch {
		case c < columnRest && len(names[c]) > 0:
			texts.eachText(func(i int, text []byte) { unwanted[i] = !matchesName(names[c], text) })
		case c == columnRest && filtered && slices.Contains(otherPrincipal[:], false):
			where := q.Where != nil && slices.Contains(excluded[:], false)
			texts.eachText(func(i int, text []byte) {
				own, parts := splitTrailer(text)
				unwanted[i], partWanted[i] = where && !q.matchesWhere(own), len(parts) > 0 && q.matchesPart(text, parts)
			})
		}
		if texts.failed {
			return nil, format.ErrMalformed
		}
		if unwanted == [BlockSize]bool{} && partWanted == [BlockSize]bool{} {
			continue
		}
		for row, i := range of {
			excluded[row], byPart[row] = excluded[row] || unwanted[i], partWanted[i]
		}
		if c == columnPrincipal {
			otherPrincipal = excluded
		}
	}
	for row := range excluded {
		if !excluded[row] || byPart[row] && !otherPrincipal[row] {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// publicParts returns a function that reads the unencrypted data of a block. The data is valid
// until the function is called again. The function reuses one Pebble iterator. When blocks are read
// in descending order, that is much faster than calling Reader.get for each block.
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

// searchBlock returns the row numbers of the block's records that match q, oldest first. If any row
// matches, it also returns the decoded block. If `known` is not nil, searchBlock skips the records
// that are already in `known`.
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

// The index is one Bloom filter per block. The filter contains every principal, action and resource
// in the block, including those in Record.Parts. It also contains each prefix of these names that
// ends in a slash. The false positive rate is about 1%. Changing these parameters requires a new
// blockFormat.
const (
	filterBitsPerTerm = 10
	filterProbes      = 6
)

// term is a Bloom filter entry: the 64-bit FNV-1a hash of a column number and a name.
type term uint64

func newTerm(column int) term { return term(14695981039346656037).add(byte(column)) }

func (t term) add(b byte) term { return (t ^ term(b)) * 1099511628211 }

// bitPositions returns the term's bit positions in a Bloom filter of `size` bytes. The positions
// also depend on `first`, the number of the block's first record. Otherwise the same false positive
// would repeat in every block that has the same names. The hash mixing function is SplitMix64.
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

// appendTerms appends the Bloom filter terms for a name: the whole name, and each prefix that ends
// in a slash. The `before` argument is the previous name. Prefixes that both names share are
// skipped, because they were already appended.
func appendTerms(terms []term, column int, before, name []byte) []term {
	t, known := newTerm(column), commonPrefixLen(before, name)
	for i, b := range name {
		if t = t.add(b); b == '/' && i >= known {
			terms = append(terms, t)
		}
	}
	return append(terms, t)
}

// partTerms returns the distinct Bloom filter terms for the additional actions (Record.Parts) of a
// block's records.
func (p *block) partTerms() (terms []term) {
	var lastAction, lastResource []byte
	for _, text := range p.columns[columnRest].texts {
		_, parts := splitTrailer(text)
		eachPartName(parts, func(action, resource []byte) {
			if len(terms) == 0 || !bytes.Equal(action, lastAction) {
				terms = appendTerms(terms, columnAction, lastAction, action)
			}
			terms = appendTerms(terms, columnResource, lastResource, resource)
			lastAction, lastResource = action, resource
		})
	}
	slices.Sort(terms)
	return slices.Compact(terms)
}

func (p *block) filter() []byte {
	terms := make([]term, 0, 4*BlockSize)
	for c := range columnRest {
		var before []byte
		for _, text := range p.columns[c].texts {
			terms, before = appendTerms(terms, c, before, text), text
		}
	}
	terms = append(terms, p.partTerms()...)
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
//
// A record that covers several actions is split with Record.Expand, and the matching actions are
// visited in reverse order.
func (l *Reader) Find(ctx context.Context, from, to uint64, q Query, visit func(Record) error) error {
	from = max(from, l.First)
	err := l.each(prefixLeaf, max(from, l.InBlocks), to, true, func(_ uint64, leaf []byte) error {
		r, err := ParseLeaf(leaf)
		if err == nil {
			err = q.visitMatches(r, visit)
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
	visitRow := func(r Record) error {
		if len(r.Parts) == 0 {
			return visit(r) // searchBlock has already checked that r matches
		}
		return q.visitMatches(r, visit)
	}
	return l.each(prefixIndex, BlockStart(from), min(to, l.InBlocks), true, func(first uint64, filter []byte) error {
		if len(filter) == 0 {
			return fmt.Errorf("index of the audit records from %d on: %w", first, format.ErrMalformed)
		}
		if !possible(first, filter) {
			return ctx.Err()
		}
		// Start skipping duplicates only at a block that does not extend past `to`. Otherwise a
		// record outside the requested range could be marked as seen, and would hide an identical
		// record inside the range.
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
			if err := visitParsed(leaf, visitRow); err != nil {
				return err
			}
		}
		return ctx.Err()
	})
}
