package fsm_test

import (
	"fmt"
	"testing"

	"github.com/hizo/hizo/fsm"
)

// sinkStep applies one sink command and checks its result code.
func (w *fixture) sinkStep(code fsm.Code, body fsm.Body) {
	w.t.Helper()
	c := w.Command("user/ann", "sink", "sink", body)
	if c.Kind().Unaudited {
		c.Audits = nil
	}
	w.want(code, c)
}

func sinkChange(id, name string) fsm.SinkChange {
	return fsm.SinkChange{ID: id, By: "user/ann", Sink: fsm.Sink{Name: name, Kind: "file"}}
}

// enactSink proposes, confirms and enacts a sink change.
func (w *fixture) enactSink(c fsm.SinkChange) {
	w.t.Helper()
	due := w.s.Time() + 25*hour
	w.sinkStep(fsm.CodeOK, &fsm.SinkPropose{Change: c})
	w.sinkStep(fsm.CodeOK, &fsm.SinkConfirm{ID: c.ID, By: "user/bob", Due: due})
	w.moveTime(due)
	w.sinkStep(fsm.CodeOK, &fsm.SinkEnact{ID: c.ID})
}

func TestSinkChangeNeedsTwoPeopleAndADay(t *testing.T) {
	w := clockFixture(t)
	start, enact := w.s.Time(), &fsm.SinkEnact{ID: "a"}
	w.sinkStep(fsm.CodeDenied, &fsm.SinkEnactNow{Change: sinkChange("a", "s")})
	w.sinkStep(fsm.CodeOK, &fsm.SinkPropose{Change: sinkChange("a", "s")})
	w.sinkStep(fsm.CodeExists, &fsm.SinkPropose{Change: sinkChange("b", "s")})
	w.sinkStep(fsm.CodeDenied, enact)
	w.sinkStep(fsm.CodeDenied, &fsm.SinkConfirm{ID: "a", By: "user/ann", Due: start + 25*hour})
	w.sinkStep(fsm.CodeSuperseded, &fsm.SinkConfirm{ID: "a", By: "user/bob", Due: start + 24*hour - 1})
	w.sinkStep(fsm.CodeOK, &fsm.SinkConfirm{ID: "a", By: "user/bob", Due: start + 25*hour})
	w.moveTime(start + 24*hour)
	w.sinkStep(fsm.CodeDenied, enact)

	w.moveTime(start + hour) // a clock correction clears the confirmation
	w.moveTime(start + 26*hour)
	w.sinkStep(fsm.CodeDenied, enact)
	w.sinkStep(fsm.CodeOK, &fsm.SinkConfirm{ID: "a", By: "user/bob", Due: start + 51*hour})
	w.moveTime(start + 51*hour)
	w.sinkStep(fsm.CodeOK, &fsm.SinkCancel{ID: "a"})
	w.sinkStep(fsm.CodeNotFound, enact)

	for i := range fsm.MaxSinks {
		w.sinkStep(fsm.CodeOK, &fsm.SinkPropose{Change: sinkChange(fmt.Sprint(i), fmt.Sprint(i))})
	}
	w.sinkStep(fsm.CodeLimit, &fsm.SinkPropose{Change: sinkChange("a", "s")})
}

func TestOnePersonOnlyLengthensTheRetention(t *testing.T) {
	w := clockFixture(t)
	w.sinkStep(fsm.CodeDenied, &fsm.Retention{Keep: 90})
	w.enactSink(fsm.SinkChange{ID: "a", By: "user/ann", Keep: 90})
	w.sinkStep(fsm.CodeDenied, &fsm.Retention{Keep: 89})
	w.sinkStep(fsm.CodeOK, &fsm.Retention{Keep: 91})
	w.sinkStep(fsm.CodeOK, &fsm.Retention{})
	w.sinkStep(fsm.CodeDenied, &fsm.Retention{Keep: 91})
}

func TestSinkCursor(t *testing.T) {
	w := clockFixture(t)
	c, at := sinkChange("a", "s"), fsm.SinkCursor{Next: 3}
	w.enactSink(c)
	w.sinkStep(fsm.CodeInvalid, &fsm.SinkAdvance{Name: "s", New: fsm.SinkCursor{Next: 1 << 20}})
	w.sinkStep(fsm.CodeOK, &fsm.SinkAdvance{Name: "s", New: at})
	w.sinkStep(fsm.CodeOK, &fsm.SinkResend{Name: "s", From: 1, To: 2})
	w.sinkStep(fsm.CodeOK, &fsm.SinkResend{Name: "s", From: 2, To: 3})
	// This cursor update is rejected, because it would discard the range of records that are
	// waiting to be resent.
	w.sinkStep(fsm.CodeConflict, &fsm.SinkAdvance{Name: "s", Old: at, New: fsm.SinkCursor{Next: 4}})
	c.Sink.ID[0]++
	if w.enactSink(c); w.s.SinkCursor("s") != (fsm.SinkCursor{Next: 3, ResendFrom: 1, ResendTo: 3}) {
		t.Errorf("a changed sink is at %+v", w.s.SinkCursor("s"))
	}
	c.Sink.ID[0], c.Sink.Archive = 2, true
	if w.enactSink(c); w.s.SinkCursor("s") != (fsm.SinkCursor{}) {
		t.Errorf("a new archive is at %+v", w.s.SinkCursor("s"))
	}
}
