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
		p.clock.add(time.Minute)
		timeout, poll := time.After(time.Minute), time.Tick(time.Millisecond)
		for (p.Probe() != "") != outage {
			select {
			case <-poll:
			case <-timeout:
				t.Fatalf("outage: %t, and the probe says %q", outage, p.Probe())
			}
		}
	}
}
