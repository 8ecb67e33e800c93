package check

import (
	"strings"
	"testing"

	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/fsm"
)

func leaves(records ...fsm.AuditRecord) (out [][]byte) {
	for i, r := range records {
		r.Seq = uint64(i)
		if r.Decision == 0 {
			r.Decision = fsm.Allowed
		}
		if r.Outcome == 0 {
			r.Outcome = fsm.CodeOK
		}
		out = append(out, r.LeafBytes())
	}
	return out
}

func TestReleased(t *testing.T) {
	log := leaves(
		fsm.AuditRecord{Principal: "user/a", Action: "reveal", Resource: "v/k", Version: 3},
		fsm.AuditRecord{
			Principal: "user/a", Action: "reveal", Resource: "v/k", Version: 3, Outcome: fsm.CodeSuperseded,
		},
	)
	given := func(record uint64, who string, version uint32) history.Event {
		return history.Event{
			Kind: history.Reveal, Key: "v/k", Principal: who, Version: version, Audit: record, Outcome: history.OK,
		}
	}
	for name, tc := range map[string]struct {
		events []history.Event
		broken string
	}{
		"recorded":        {events: []history.Event{given(0, "user/a", 3)}},
		"another version": {broken: "released version 2", events: []history.Event{given(0, "user/a", 2)}},
		"another caller":  {broken: "to user/b", events: []history.Event{given(0, "user/b", 3)}},
		"one record for two": {
			broken: "both released", events: []history.Event{given(0, "user/a", 3), given(0, "user/a", 3)},
		},
		"not allowed there": {broken: "superseded", events: []history.Event{given(1, "user/a", 3)}},
		"beyond the log":    {broken: "there are 2", events: []history.Event{given(2, "user/a", 3)}},
	} {
		t.Run(name, func(t *testing.T) {
			got := strings.Join(checkReleases(log, tc.events), "\n")
			if (got == "") != (tc.broken == "") || !strings.Contains(got, tc.broken) {
				t.Errorf("%q", got)
			}
		})
	}
}

func TestRotations(t *testing.T) {
	for name, tc := range map[string]struct {
		actions string
		broken  string
	}{
		"two after each other":      {actions: "stage apply verify promote grace retire stage apply abandon stage"},
		"begun while one runs":      {actions: "stage apply stage", broken: "record 2 says rotation.stage"},
		"ended twice":               {actions: "stage promote retire retire", broken: "record 3"},
		"promoted twice":            {actions: "stage promote promote retire", broken: "record 2"},
		"abandoned after promotion": {actions: "stage promote abandon", broken: "record 2"},
	} {
		t.Run(name, func(t *testing.T) {
			var log []fsm.AuditRecord
			for _, a := range strings.Fields(tc.actions) {
				log = append(log, fsm.AuditRecord{Principal: "node/n1", Action: "rotation." + a, Resource: "v/k"})
			}
			_, violations := checkRotations(leaves(log...))
			got := strings.Join(violations, "\n")
			if (got == "") != (tc.broken == "") || !strings.Contains(got, tc.broken) {
				t.Errorf("%q", got)
			}
		})
	}
}
