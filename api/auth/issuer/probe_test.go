package issuer_test

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/api/auth/issuer/issuertest"
)

func TestProbeFollowsAnOutageWithoutLogins(t *testing.T) {
	ci := issuertest.New(t)
	var down atomic.Bool
	ci.SetHandler(func(w http.ResponseWriter, r *http.Request) {
		if down.Load() {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		ci.Serve(w, r)
	})
	p := fetching(t, ci, nil)
	for _, outage := range []bool{true, false, true} {
		down.Store(outage)
		p.clock.add(time.Hour)
		timeout, poll := time.After(time.Minute), time.Tick(time.Millisecond)
		why, known := p.Probe().Result(t.Context())
		for ; !known; why, known = p.Probe().Result(t.Context()) { // only on a slow machine
			select {
			case <-poll:
			case <-timeout:
				t.Fatalf("outage: %t, and the probe has no result", outage)
			}
		}
		if (why != "") != outage {
			t.Errorf("outage: %t, and the first result is %q", outage, why)
		}
	}
}
