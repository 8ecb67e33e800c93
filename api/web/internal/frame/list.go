package frame

import (
	"cmp"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// PageSize is the number of rows on a page of a list.
const PageSize = 25

// List is the state of a table that can be searched, filtered, sorted and paged, with the query
// parameters q, filter, sort and page. It is the data of the templates "toolbar" and "pager".
type List struct {
	viewer      Viewer
	Placeholder string // label of the search field
	Query       string
	Filter      string // key of the selected filter; "" for all rows
	Sort        string // key of the column that the rows are sorted by
	Descending  bool
	Offset      int  // index of the page's first row among the matching rows
	Total       int  // number of matching rows
	Partial     bool // Total is a lower bound
	Filters     []Link
}

// NewList reads the state of a list from the URL. defaultSort is a column's key, with a leading "-"
// for descending order. The caller sets Total. Use Paginate if all rows are in memory.
func NewList(r *Request, placeholder, defaultSort string) *List {
	page, _ := strconv.ParseUint(r.Get("page"), 10, 24) // an invalid number selects the first or the last page
	l := &List{
		viewer: r.Viewer, Placeholder: placeholder, Query: r.Get("q"), Filter: r.Get("filter"),
		Offset: (max(int(page), 1) - 1) * PageSize,
	}
	l.Sort, l.Descending = strings.CutPrefix(cmp.Or(r.Get("sort"), defaultSort), "-")
	return l
}

// AddFilter adds a filter, and the number of rows that it matches, to the toolbar.
// A partial list shows no counts.
func (l *List) AddFilter(key, label string, count int) {
	link := Link{Text: label, URL: l.viewer.With("filter", key, "page", ""), Current: key == l.Filter}
	if !l.Partial {
		link.Count = strconv.Itoa(count)
	}
	l.Filters = append(l.Filters, link)
}

// Narrowed reports whether a search text, a filter or a later page hides rows.
func (l *List) Narrowed() bool { return l.Query != "" || l.Filter != "" || l.Offset > 0 }

// Cleared returns the URL of the list's first page without a search text or filter.
func (l *List) Cleared() string { return l.viewer.With("q", "", "filter", "", "page", "") }

// Path returns the action of the search form.
func (l *List) Path() string { return l.viewer.path }

// Kept returns the query parameters that a search leaves unchanged.
func (l *List) Kept() url.Values {
	kept := maps.Clone(l.viewer.query)
	kept.Del("q")
	kept.Del("page")
	return kept
}

// First returns the number of the page's first row, counted from 1.
func (l *List) First() int { return min(l.Offset+1, l.Total) }

// Last returns the number of the page's last row, counted from 1.
func (l *List) Last() int { return min(l.Offset+PageSize, l.Total) }

// Previous returns the URL of the previous page, or "" on the first page.
func (l *List) Previous() string {
	if l.Offset == 0 {
		return ""
	}
	return l.viewer.With("page", strconv.Itoa(l.Offset/PageSize))
}

// Next returns the URL of the next page, or "" on the last page.
func (l *List) Next() string {
	if l.Last() == l.Total {
		return ""
	}
	return l.viewer.With("page", strconv.Itoa(l.Offset/PageSize+2))
}

// Header is a column heading that sorts the list. It is the data of the template "th".
type Header struct {
	Text, URL, Class string
	Order            string // "ascending" or "descending" if the list is sorted by this column
}

// Header returns the heading of the column with the given key and CSS classes.
func (l *List) Header(key, text string, classes ...string) Header {
	h := Header{Text: text, Class: strings.Join(classes, " ")}
	switch {
	case key != l.Sort:
	case l.Descending:
		h.Order = "descending"
	default:
		h.Order, key = "ascending", "-"+key
	}
	h.URL = l.viewer.With("sort", key, "page", "")
	return h
}

// Filter selects some rows of a table.
type Filter[T any] struct {
	Key, Label string
	Match      func(T) bool
}

// Table describes how Paginate searches, filters and sorts rows.
type Table[T any] struct {
	Placeholder string
	Text        func(T) string // text in which to search, ignoring case
	Filters     []Filter[T]    // without "All", which Paginate adds
	Sorts       map[string]func(a, b T) int
	DefaultSort string // a key of Sorts, with a leading "-" for descending order
}

// By returns a function for Table.Sorts that compares rows by a key.
func By[T any, K cmp.Ordered](key func(T) K) func(a, b T) int {
	return func(a, b T) int { return cmp.Compare(key(a), key(b)) }
}

// Paginate returns the rows of the page that the URL selects. Equal rows keep their order.
func Paginate[T any](r *Request, all []T, t Table[T]) ([]T, *List) {
	l := NewList(r, t.Placeholder, t.DefaultSort)
	query := strings.ToLower(l.Query)
	found := keep(all, func(row T) bool { return strings.Contains(strings.ToLower(t.Text(row)), query) })
	rows := found
	if len(t.Filters) > 0 {
		l.AddFilter("", "All", len(found))
	}
	for _, f := range t.Filters {
		matching := keep(found, f.Match)
		if l.AddFilter(f.Key, f.Label, len(matching)); f.Key == l.Filter {
			rows = matching
		}
	}
	if compare := t.Sorts[l.Sort]; compare != nil {
		slices.SortStableFunc(rows, func(a, b T) int {
			if l.Descending {
				a, b = b, a
			}
			return compare(a, b)
		})
	}
	l.Total = len(rows)
	l.Offset = min(l.Offset, max(l.Total-1, 0)/PageSize*PageSize)
	return rows[l.Offset:l.Last()], l
}

func keep[T any](rows []T, match func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(rows), func(row T) bool { return !match(row) })
}

// AllPages returns the items of all pages of a list. `get` returns the page after a cursor.
func AllPages[P interface{ GetNext() string }, T any](
	get func(after *string) (P, error), items func(P) []T,
) (all []T, _ error) {
	for after := ""; ; {
		page, err := get(&after)
		if err != nil {
			return nil, err
		}
		all = append(all, items(page)...)
		if after = page.GetNext(); after == "" {
			return all, nil
		}
	}
}
