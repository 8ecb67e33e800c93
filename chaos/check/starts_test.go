package check

import (
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/fsm"
)

// start returns the event of a job start that received a version of the secret v/k as the variable
// A.
func start(credential string, version uint32, value string) history.Event {
	return history.Event{
		Kind: history.Start, Principal: "workload/v/" + Sweep, Token: credential, Outcome: history.OK,
		Values: []history.Variable{{Name: "A", Key: "v/k", Version: version, Value: value}},
	}
}

func refusedStart(credential, reason string) history.Event {
	return history.Event{Kind: history.Start, Token: credential, Outcome: history.No, Reason: reason}
}

// startRecord returns the audit record that matches the event returned by start for version 3.
func startRecord() fsm.AuditRecord {
	return fsm.AuditRecord{Principal: "workload/v/" + Sweep, Action: "login", Parts: []fsm.AuditPart{
		{Action: "inject", Resource: "v/k", Version: 3, Detail: "field v for the variable A"},
	}}
}

// wantViolation checks that one of the violations contains text. If text is empty, it checks that
// there are no violations.
func wantViolation(t *testing.T, name string, violations []string, text string) {
	t.Helper()
	if got := strings.Join(violations, "\n"); (got == "") != (text == "") || !strings.Contains(got, text) {
		t.Errorf("%s: got %q, want %q", name, got, text)
	}
}

func TestStartsAreReads(t *testing.T) {
	for name, tc := range map[string]struct {
		start  history.Event
		broken string
	}{
		"current":       {start: start("b", 2, "b")},
		"refused":       {start: refusedStart("b", "UNAUTHENTICATED")},
		"stale":         {start: start("b", 1, "a"), broken: "no order"},
		"another value": {start: start("b", 2, "a"), broken: "no order"},
	} {
		events := []history.Event{at(put(1, "a"), 0, 1), at(put(2, "b"), 2, 3), at(tc.start, 4, 5)}
		_, violations := Linearizable(events, time.Minute)
		wantViolation(t, name, violations, tc.broken)
	}
}

func TestStarts(t *testing.T) {
	unbind := at(history.Event{Kind: history.Unbind, Token: "b"}, 10, 20)
	unset := at(history.Event{Kind: history.Unset, Token: "A"}, 10, 20)
	during, after := at(start("b", 1, "a"), 15, 30), at(start("b", 1, "a"), 21, 22)
	once := func(credential string) history.Event {
		e := start(credential, 1, "a")
		e.OneTime = true
		return e
	}
	for name, tc := range map[string]struct {
		events []history.Event
		broken string
	}{
		"during the deletion":    {events: []history.Event{unbind, during}},
		"after the deletion":     {events: []history.Event{unbind, after}, broken: "deletion of its binding"},
		"unknown deletion":       {events: []history.Event{unknown(unbind), after}},
		"another binding":        {events: []history.Event{unbind, at(start("c", 1, "a"), 21, 22)}},
		"refused after":          {events: []history.Event{unbind, at(refusedStart("b", "UNAUTHENTICATED"), 21, 22)}},
		"during the removal":     {events: []history.Event{unset, during}},
		"after the removal":      {events: []history.Event{unset, after}, broken: "removal of the variable A"},
		"a JWT used twice":       {events: []history.Event{during, after}},
		"two secret IDs":         {events: []history.Event{once("s"), once("t")}},
		"a refused replay":       {events: []history.Event{once("s"), refusedStart("s", "USED")}},
		"a secret ID used twice": {events: []history.Event{once("s"), once("s")}, broken: "one-time credential s"},
	} {
		_, violations := Starts(tc.events)
		wantViolation(t, name, violations, tc.broken)
	}
}

func TestStartRecord(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*fsm.AuditRecord, *history.Event)
		broken string
	}{
		"recorded":        {func(*fsm.AuditRecord, *history.Event) {}, ""},
		"another version": {func(r *fsm.AuditRecord, _ *history.Event) { r.Parts[0].Version = 2 }, "lacks it"},
		"another secret":  {func(r *fsm.AuditRecord, _ *history.Event) { r.Parts[0].Resource = "v/x" }, "lacks it"},
		"another record":  {func(_ *fsm.AuditRecord, e *history.Event) { e.Values[0].Audit = 1 }, "lacks it"},
		"only the login":  {func(r *fsm.AuditRecord, _ *history.Event) { r.Parts = nil }, "does not say so"},
		"another caller":  {func(r *fsm.AuditRecord, _ *history.Event) { r.Principal = "user/a" }, "does not say so"},
		"failed":          {func(r *fsm.AuditRecord, _ *history.Event) { r.Outcome = fsm.CodeUsed }, "does not say so"},
	} {
		r, e := startRecord(), start("b", 3, "a")
		tc.change(&r, &e)
		wantViolation(t, name, checkReleases(leaves(r), []history.Event{e}), tc.broken)
	}
	twice := []history.Event{start("b", 3, "a"), start("b", 3, "a")}
	wantViolation(t, "one record for two", checkReleases(leaves(startRecord()), twice), "both released")
}

func TestSweeps(t *testing.T) {
	refused := startRecord()
	refused.Outcome = fsm.CodeUsed
	records := map[string]fsm.AuditRecord{
		"bind":         {Action: "binding.put", Resource: "binding/v/" + Sweep},
		"unbind":       {Action: "binding.delete", Resource: "binding/v/" + Sweep},
		"bind-again":   {Action: "binding.put", Resource: "binding/v/" + Sweep, Detail: "by issuer ci; duplicate"},
		"unbind-again": {Action: "binding.delete", Resource: "binding/v/" + Sweep, Detail: "duplicate"},
		"unset-A":      {Action: "pipeline.grant", Detail: "variable A is removed, was hizo://v/k#v"},
		"unset-B":      {Action: "pipeline.grant", Detail: "variable B is removed, was hizo://v/k#v"},
		"start":        startRecord(),
		"refused":      refused,
	}
	for order, broken := range map[string]string{
		"bind start unbind refused bind start": "",
		"bind unbind bind unbind-again start":  "",
		"bind unbind start":                    "record 2 starts a job after the deletion",
		"bind unbind bind-again start":         "record 3 starts a job after the deletion",
		"bind start unset-A refused":           "",
		"bind unset-B start":                   "",
		"bind unset-A start":                   "removal of the variable A",
	} {
		var log []fsm.AuditRecord
		for name := range strings.FieldsSeq(order) {
			log = append(log, records[name])
		}
		wantViolation(t, order, checkSweeps(leaves(log...), nil), broken)
	}
	for _, kind := range []string{history.Unbind, history.Unset} {
		events := []history.Event{{Kind: kind, Token: "A", Outcome: history.OK}}
		wantViolation(t, kind, checkSweeps(leaves(records["unbind"], records["unset-A"]), events), "")
		wantViolation(t, kind+" without a record", checkSweeps(nil, events), "has no record")
	}
}

func TestDeniedStarts(t *testing.T) {
	unbind := history.Event{Kind: history.Unbind, Token: "b"}
	denied, copied := refusedStart("b", "UNAUTHENTICATED"), refusedStart("s", "REQUEST_REUSED")
	for name, tc := range map[string]struct {
		events []history.Event
		broken string
	}{
		"before the deletion": {[]history.Event{at(denied, 0, 5), at(unbind, 10, 20)}, "rejected: "},
		"after the deletion":  {[]history.Event{at(unbind, 10, 20), at(denied, 21, 22)}, ""},
		"before its retry":    {[]history.Event{at(unknown(unbind), 0, 1), at(denied, 2, 3), at(unbind, 4, 5)}, ""},
		"a copied request ID": {[]history.Event{start("s", 1, "a"), copied}, ""},
		"its own request ID":  {[]history.Event{copied}, "rejected: "},
	} {
		wantViolation(t, name, Denials(tc.events), tc.broken)
	}
}
