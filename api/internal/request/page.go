package request

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Pagination uses cursors: a client passes an item's cursor as the "after" parameter to continue
// after that item. Cursors are names, not offsets, so adding or removing items never causes other
// items to be skipped or repeated.

// Page tracks how many items and bytes still fit in one page of a list.
type Page struct {
	items, bytes int
	used         bool
}

// NewPage returns an empty page that holds at most the given number of items.
func (l *Limits) NewPage(items int) *Page { return &Page{items: items, bytes: l.Message} }

// Add reports whether an item of the given size in bytes fits in the page, and counts it if so. The
// first item always fits, so that pagination makes progress.
func (r *Page) Add(size int) bool {
	size = 1 + protowire.SizeBytes(size) // include the protobuf tag and length prefix
	if r.used && (r.items == 0 || size > r.bytes) {
		return false
	}
	r.items, r.bytes, r.used = r.items-1, r.bytes-size, true
	return true
}

// FillPage converts the items of a list with the `show` function until the page is full, and
// returns them. It also returns the cursor of the following page, or "" at the end of the list.
func FillPage[T any, M proto.Message](r *Page, list iter.Seq2[string, T], show func(T) M) (items []M, next string) {
	for cursor, item := range list {
		m := show(item)
		if !r.Add(proto.Size(m)) {
			return items, next
		}
		items, next = append(items, m), cursor
	}
	return items, ""
}

// MaxResponseSize returns the size limit of a response in bytes. The limit is twice that of a
// request, because a response may carry names and proofs in addition to a secret value.
func (l *Limits) MaxResponseSize() int { return 2 * l.Message }

// SortedAfter returns the items whose cursors sort after the given one, in order. Of items with
// the same cursor, it returns the last.
func SortedAfter[T any](items []T, after string, cursor func(T) string) iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		type position struct {
			cursor string
			index  int
		}
		left := make([]position, 0, len(items))
		for i, item := range items {
			if c := cursor(item); c > after {
				left = append(left, position{c, i})
			}
		}
		slices.SortFunc(left, func(a, b position) int {
			return cmp.Or(strings.Compare(a.cursor, b.cursor), b.index-a.index)
		})
		for _, p := range slices.CompactFunc(left, func(a, b position) bool { return a.cursor == b.cursor }) {
			if !yield(p.cursor, items[p.index]) {
				return
			}
		}
	}
}

// IterateIndex turns the paginated store lookup `read` into a sequence of items with their cursors.
// It requests pages of one item, because `read` returns a cursor only for the last item of a page.
func IterateIndex[T any](after string, read func(after string, limit int) ([]T, string)) iter.Seq2[string, T] {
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

// AsIs returns its argument. Pass it to FillPage if the items need no conversion.
func AsIs[M proto.Message](m M) M { return m }

// TruncateLines keeps as many lines as fit into half of Limits.Message, which is a quarter of the
// maximum response size. If lines are dropped, it appends the line "and N more".
func (l *Limits) TruncateLines(lines []string) []string {
	r := Page{items: l.ListPage, bytes: l.Message / 2}
	for i, line := range lines {
		if !r.Add(len(line)) {
			return append(lines[:i:i], fmt.Sprintf("and %d more", len(lines)-i))
		}
	}
	return lines
}

// MostUrgent moves the urgent items to the front, and truncates the list to the same limits as
// TruncateLines. It also returns the number of omitted items.
func MostUrgent[M proto.Message](l *Limits, items []M, urgent func(M) bool) (kept []M, omitted uint32) {
	r := Page{items: l.ListPage, bytes: l.Message / 2}
	for _, first := range []bool{true, false} {
		for _, item := range items {
			if urgent(item) == first && r.Add(proto.Size(item)) {
				kept = append(kept, item)
			}
		}
	}
	return kept, uint32(len(items) - len(kept))
}

// ListInVaults authorizes a list call for one vault, or for all of the caller's vaults if `vault`
// is "". It then reads the items of those vaults with `list`, and passes them to `collect`. The
// `list` argument is a method like (*fsm.Store).WorkloadsAfter.
func ListInVaults[T, R any](
	ctx context.Context, g *gate.Gate, action policy.Action, vault, after string,
	list func(s *fsm.Store, vault, after string) iter.Seq2[string, T],
	collect func(res *gate.Result, items iter.Seq2[string, T]) R,
) (none R, _ error) {
	t, err := OnVaults(action, vault)
	if err != nil {
		return none, err
	}
	return gate.Read(ctx, g, &gate.Call{Subjects: []gate.Subject{t}}, func(res *gate.Result) (R, error) {
		vaults, err := res.Vaults(action, vault)
		if err != nil {
			return none, err
		}
		return collect(res, gate.InVaults(vaults, after, func(vault, after string) iter.Seq2[string, T] {
			return list(res.Store, vault, after)
		})), nil
	})
}
