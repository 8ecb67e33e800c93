package api

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// A list is a sequence of items with their cursors. The cursor of an item is what a request names as "after" to go on behind it.
// Cursors are names and not positions, so an item that exists all the time is listed exactly once, whatever else changes.

// room is what is left of one page.
type room struct {
	items, bytes int
	used         bool
}

// room returns an empty page for a number of items.
func (l *Limits) room(items int) *room { return &room{items: items, bytes: l.Message} }

// take reports whether an item of size bytes still fits, and then counts it. The first item always fits, so that a list moves on.
func (r *room) take(size int) bool {
	size = 1 + protowire.SizeBytes(size) // with its tag and length
	if r.used && (r.items == 0 || size > r.bytes) {
		return false
	}
	r.items, r.bytes, r.used = r.items-1, r.bytes-size, true
	return true
}

// fillPage shows items of a list until the page is full. next is the cursor for the following page, or "" if the list has ended.
func fillPage[T any, M proto.Message](r *room, list iter.Seq2[string, T], show func(T) M) (items []M, next string) {
	for cursor, item := range list {
		m := show(item)
		if !r.take(proto.Size(m)) {
			return items, next
		}
		items, next = append(items, m), cursor
	}
	return items, ""
}

// answer is the size of the largest answer in bytes. An answer holds names and proofs beside the value.
func (l *Limits) answer() int { return 2 * l.Message }

// sortedAfter makes a list of items in memory. No two items may have the same cursor.
func sortedAfter[T any](items []T, after string, cursor func(T) string) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		left := make(map[string]T)
		for _, item := range items {
			if c := cursor(item); c > after {
				left[c] = item
			}
		}
		for _, c := range slices.Sorted(maps.Keys(left)) {
			if !yield(c, left[c]) {
				return
			}
		}
	}
}

// oneByOne makes a list of an index of the state, which tells only the cursor behind the last item that was read.
func oneByOne[T any](after string, read func(after string, limit int) ([]T, string)) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		for cursor := after; ; {
			var items []T
			items, cursor = read(cursor, 1)
			if len(items) > 0 && !yield(cursor, items[0]) || cursor == "" {
				return
			}
		}
	}
}

// asIs shows an item that is a message already.
func asIs[M proto.Message](m M) M { return m }

// abridge shortens lines for people to half of a page's bytes, so that three such lists fit in an answer. A last line says how many are
// missing.
func (l *Limits) abridge(lines []string) []string {
	r := room{items: l.ListPage, bytes: l.Message / 2}
	for i, line := range lines {
		if !r.take(len(line)) {
			return append(lines[:i:i], fmt.Sprintf("and %d more", len(lines)-i))
		}
	}
	return lines
}

// mostUrgent moves the urgent items to the front, and keeps as many as abridge would. It also returns how many it has left out.
func mostUrgent[M proto.Message](l *Limits, items []M, urgent func(M) bool) (kept []M, omitted uint32) {
	r := room{items: l.ListPage, bytes: l.Message / 2}
	for _, first := range []bool{true, false} {
		for _, item := range items {
			if urgent(item) == first && r.take(proto.Size(item)) {
				kept = append(kept, item)
			}
		}
	}
	return kept, uint32(len(items) - len(kept))
}
