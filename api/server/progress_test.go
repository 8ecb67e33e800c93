package server

import (
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestRequestMayBeSlowButMustNotStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tc := range []struct {
			name          string
			authenticated bool
			perSecond     int
			timesOut      bool
		}{
			{"256 kbit/s", true, 32_000, false},
			{"a trickle", true, 100, true},
			{"unauthenticated", false, 32_000, true},
		} {
			var timedOut atomic.Bool
			a := &admission{authenticated: tc.authenticated, readTimeout: 10 * time.Second}
			a.timer = time.AfterFunc(a.readTimeout, func() { timedOut.Store(true) })
			for range 30 {
				time.Sleep(time.Second) // virtual time
				a.received(tc.perSecond)
			}
			if a.timer.Stop(); timedOut.Load() != tc.timesOut {
				t.Errorf("%s: timed out: %v", tc.name, timedOut.Load())
			}
		}
	})
}

func TestInterimResponsesEndWithTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		go func() {
			defer near.Close()
			stop := (&clientConn{Conn: near, secure: near}).sendInterimResponses()
			time.Sleep(7 * time.Second) // virtual time
			stop()
			time.Sleep(time.Minute)
		}()
		if got, _ := io.ReadAll(far); string(got) != strings.Repeat("HTTP/1.1 100 Continue\r\n\r\n", 3) {
			t.Errorf("the client received %q", got)
		}
	})
}
