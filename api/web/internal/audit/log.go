package audit

import (
	"net/url"
	"slices"
	"strconv"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// maxReversed is the number of search pages that the order "oldest first" reads at most. The audit
// log can only be searched backward, so that order needs all matching records.
const maxReversed = 5

type logView struct {
	frame.Viewer
	Inputs          []input
	Kept            url.Values // hidden fields of the filter form
	Ranges, Filters []frame.Link
	Narrowed        bool
	Vault           string // set if only the records of this vault are shown
	Time            frame.Header
	CSV, JSON       string // URLs of the downloads of the matching records

	Err     error // of an invalid filter
	Records []record
	Gap     *hizov1.AuditGap // set if older records are only in the archive

	// for the order "newest first"
	Reached      int64 // oldest time that the search has reached, in Unix seconds
	Skipped      uint64
	Newest, Next string // URLs of other pages

	// for the order "oldest first"
	List    *frame.List
	TooMany bool
}

// input is a text field of the filter form.
type input struct {
	Name, Placeholder, Value string
	Invalid                  bool
}

// Where returns the URL of the first page. The arguments are alternating names and values of the
// parameters to change.
func (v *logView) Where(pairs ...string) string {
	return v.With(append([]string{"before", "", "page", ""}, pairs...)...)
}

// GapUnix returns the time of the oldest record that the nodes have.
func (v *logView) GapUnix() int64 { return v.Gap.GetFirstUnixMs() / 1000 }

func loadLog(r *frame.Request) (frame.Page, error) {
	v := &logView{Viewer: r.Viewer}
	req, err := searchOf(r)
	page := frame.Page{Title: "Audit log", Data: v, Commands: []string{
		searchCommand(r, req), "hizo audit tail --follow", "hizo audit export -o audit.jsonl",
		"hizo audit checkpoint -o checkpoint.txt",
	}}
	v.Time = frame.Header{Text: "Time", Order: "descending", URL: v.Where("sort", "time")}
	if r.Get("sort") == "time" {
		v.Time.Order, v.Time.URL, v.List = "ascending", v.Where("sort", ""), frame.NewList(r, "", "time")
	}
	switch {
	case err != nil:
	case v.List == nil:
		err = v.loadNewest(r, req)
	case !r.Live: // too slow for live updates, and new records are on the last page anyway
		err = v.loadOldest(r, req)
	}
	if reason := frame.ReasonOf(err); err != nil && reason != hizov1.ReasonInvalid && reason != hizov1.ReasonNotFound {
		return page, err
	}
	v.Err = err // shown next to the filters, so that the user can correct them
	v.addControls(r)
	return page, nil
}

func (v *logView) addControls(r *frame.Request) {
	invalid := frame.InfoOf(v.Err)[hizov1.InfoField]
	for _, in := range [][2]string{{"principal", "user/NAME"}, {"action", "reveal"}, {"resource", "VAULT/PATH"}} {
		v.Inputs = append(v.Inputs, input{in[0], in[1], r.Get(in[0]), invalid == in[0]})
	}
	v.Kept = keptExcept(r, "principal", "action", "resource")
	v.Narrowed = slices.ContainsFunc(queryKeys, func(key string) bool { return r.Get(key) != "" })
	if r.Get("resource") == "" {
		v.Vault = r.CurrentVault()
	}
	v.CSV = frame.URL("/audit/records", append(queryOf(r), "format", "csv")...)
	v.JSON = frame.URL("/audit/records", append(queryOf(r), "format", "jsonl")...)

	for _, f := range [][2]string{
		{"", "All"}, {"releases", "Releases and denials"}, {"denied", "Denied"}, {"failed", "Failed"},
	} {
		v.Filters = append(v.Filters, frame.Link{
			Text: f[1], URL: v.Where("filter", f[0]), Current: r.Get("filter") == f[0],
		})
	}
	preset := func(key, label string) frame.Link {
		return frame.Link{
			Text: label, URL: v.Where("since", key, "until", ""), Current: r.Get("since") == key && r.Get("until") == "",
		}
	}
	v.Ranges = []frame.Link{preset("", "All time")}
	for _, a := range ages {
		v.Ranges = append(v.Ranges, preset(a.key, a.label))
	}
	custom := !slices.ContainsFunc(v.Ranges, func(l frame.Link) bool { return l.Current })
	v.Ranges = append(v.Ranges, frame.Link{Text: "Custom", URL: v.Dialog("audit-range"), Current: custom})
}

func (v *logView) add(page *hizov1.SearchResponse) {
	v.Gap = page.GetGap()
	for _, rec := range page.GetRecords() {
		v.Records = append(v.Records, record{rec})
	}
}

func (v *logView) loadNewest(r *frame.Request, req *hizov1.SearchRequest) (err error) {
	if req.Before, err = sequenceOf(r, "before"); err != nil {
		return err
	}
	req.Limit = frame.PageSize
	page, err := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx, req)
	v.add(page)
	v.Reached, v.Skipped = max(page.GetReachedUnixMs(), req.SinceUnixMs)/1000, page.GetSkipped()
	if req.Before != 0 {
		v.Newest = v.Where()
	}
	if next := page.GetNextBefore(); next != 0 {
		v.Next = v.Where("before", strconv.FormatUint(next, 10))
	}
	return err
}

func (v *logView) loadOldest(r *frame.Request, req *hizov1.SearchRequest) error {
	pages := 0
	err := eachPage(r, req, func(page *hizov1.SearchResponse) bool {
		v.add(page)
		pages++
		v.TooMany = page.GetNextBefore() != 0
		return pages < maxReversed
	})
	if err != nil || v.TooMany {
		v.Records = nil
		return err
	}
	slices.Reverse(v.Records)
	v.Records, v.List = frame.Paginate(r, v.Records, frame.Table[record]{Text: func(record) string { return "" }})
	return nil
}

type rangeView struct {
	Kept         url.Values
	Since, Until string
}

func loadRange(r *frame.Request) (frame.Page, error) {
	return frame.Page{
		Title: "Time range", Commands: []string{"hizo audit search --since 2026-01-31T09:00 --until 2026-01-31T17:00"},
		Data: rangeView{keptExcept(r, "since", "until"), inputValue(r, "since"), inputValue(r, "until")},
	}, nil
}
