package secret

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// maxRecords is the number of audit records that one query of the screen returns.
const maxRecords = 200

// releases returns the most recent releases of the secret's values, or nil if the viewer may not see
// them.
func (s *secret) releases(r *frame.Request) (*hizov1.WhoResponse, error) {
	got, err := hizov1.NewAuditServiceClient(r.Conn).Who(r.Ctx, &hizov1.WhoRequest{Resource: s.Name, Limit: maxRecords})
	return got, unlessHidden(err)
}

// event is a row of the table of activity.
type event struct {
	Principal, URL string
	Action         string
	Fields         []string // that were released; empty for all
	Kind           string   // "release", "change" or "denial"
	Millis         int64
	Sequence       uint64 // of the audit record; 0 if unknown
	Count          int    // of consecutive events that the row combines
}

type activityView struct {
	*secret
	Events   []event
	List     *frame.List
	Auditor  bool
	More     bool  // older releases or denials are not shown
	Archived int64 // time in ms before which records are only in the archive; 0 if none are
}

func loadActivityTab(r *frame.Request, s *secret) (frame.Page, error) {
	if r.Live { // searching the audit log is too expensive to repeat
		return frame.Page{}, nil
	}
	given, err := s.releases(r)
	if err != nil {
		return frame.Page{}, err
	}
	view := &activityView{
		secret: s, Auditor: r.HasRole(policy.Auditor), More: given.GetNextBefore() != 0,
		Archived: given.GetGap().GetFirstUnixMs(),
	}
	var all []event
	for _, g := range given.GetReleases() {
		all = append(all, event{
			Principal: g.GetPrincipal(), Action: releaseText(g), Fields: strings.Fields(g.GetField()), Kind: "release",
			Millis: g.GetTimeUnixMs(), Sequence: g.GetSequence(),
		})
	}
	for _, v := range s.Versions.GetItems() {
		all = append(all, event{
			Principal: v.GetBy(), Action: fmt.Sprint("Stored v", v.GetVersion()), Kind: "change",
			Millis: v.GetCreatedUnix() * 1000,
		})
	}
	filters := []frame.Filter[event]{ofKind("release", "Accesses"), ofKind("change", "Changes")}
	if view.Auditor {
		denied, err := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx,
			&hizov1.SearchRequest{Resource: s.Name, Decision: "denied", Limit: maxRecords})
		if unlessHidden(err) != nil {
			return frame.Page{}, err
		}
		for _, d := range denied.GetRecords() {
			all = append(all, event{
				Principal: d.GetPrincipal(), Action: "Requested " + d.GetAction(), Kind: "denial",
				Millis: d.GetTimeUnixMs(), Sequence: d.GetSequence(),
			})
		}
		view.More, filters = view.More || denied.GetNextBefore() != 0, append(filters, ofKind("denial", "Denied"))
	}
	view.Events, view.List = frame.Paginate(r, mergeRepeats(all), frame.Table[event]{
		Placeholder: "Filter by identity or action", Filters: filters,
		Text: func(e event) string { return fmt.Sprint(e.Principal, " ", e.Action, e.Fields) },
	})
	for i := range view.Events {
		view.Events[i].URL = principalURL(r.Viewer, view.Events[i].Principal)
	}
	return frame.Page{Data: view, Commands: []string{frame.Command("hizo audit who", s.Name)}}, nil
}

func ofKind(kind, label string) frame.Filter[event] {
	return frame.Filter[event]{Key: kind, Label: label, Match: func(e event) bool { return e.Kind == kind }}
}

// mergeRepeats sorts events, newest first, and combines consecutive ones that differ only in their
// fields. A run that receives several fields has one record for each, but counts once.
func mergeRepeats(events []event) (merged []event) {
	slices.SortStableFunc(events, func(a, b event) int { return cmp.Compare(b.Millis, a.Millis) })
	for i, e := range events {
		if i == 0 || events[i-1].Principal != e.Principal || events[i-1].Action != e.Action ||
			len(events[i-1].Fields) != len(e.Fields) {
			e.Count = 1
			merged = append(merged, e)
			continue
		}
		row := &merged[len(merged)-1]
		if events[i-1].Millis != e.Millis {
			row.Count++
		}
		row.Fields = slices.Compact(slices.Sorted(slices.Values(slices.Concat(row.Fields, e.Fields))))
	}
	return merged
}

func releaseText(g *hizov1.Release) string {
	what := fmt.Sprint("v", g.GetVersion())
	if g.GetAsPipeline() != "" {
		what += " in a run of " + g.GetAsPipeline()
	}
	switch g.GetHow() {
	case "reveal":
		return "Revealed " + what
	case "inject":
		return "Received " + what
	case "compare":
		return "Compared " + what
	case "rotation":
		return "Used it for a rotation"
	case "backup":
		return "Included it in a backup"
	}
	return "Used " + what + " (" + g.GetHow() + ")"
}
