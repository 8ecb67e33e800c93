package issuer

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// A login waits for one fetch, for as long as its deadline allows. Slow issuers leave half of the
// slots to the others.
func TestLoginsWaitForASlowIssuer(t *testing.T) {
	const s = time.Second
	for _, c := range []struct{ fetch, deadline, want time.Duration }{
		{2 * s, 120 * s, 2 * s}, {7 * s, 120 * s, 7 * s}, {25 * s, 120 * s, 25 * s}, {25 * s, 20 * s, 19 * s},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := NewFetcher(time.Now, slog.New(slog.DiscardHandler))
			defer f.Close()
			dial := func(context.Context, outbound.Route, string) (net.Conn, error) {
				time.Sleep(c.fetch)
				return nil, net.ErrClosed
			}
			transport := outbound.New(outbound.Config{Dial: dial})
			r := &remote{conf: Config{URL: "https://ci.example"}, fetcher: f, transport: transport}
			ctx, cancel := context.WithTimeout(t.Context(), c.deadline)
			defer cancel()
			start := time.Now()
			var logins sync.WaitGroup
			for i := range 20 {
				logins.Go(func() {
					time.Sleep(c.want * time.Duration(i) / 25) // some arrive after the fetch has become slow
					_, err := r.find(ctx, "key")
					if why, _ := Reason(err); why != NoKeys || time.Since(start).Round(s) != c.want {
						t.Errorf("%+v: %v after %v", c, err, time.Since(start))
					}
				})
			}
			logins.Wait()

			time.Sleep(time.Minute)
			r = &remote{conf: r.conf, fetcher: f, transport: r.transport}
			for range maxWaiting {
				logins.Go(func() { _, _ = r.find(t.Context(), "key") })
			}
			if time.Sleep(slowAfter + s); f.isCrowded() {
				t.Errorf("%+v: %d logins still wait", c, len(f.waiting))
			}
			logins.Wait()
		})
	}
}

// A fetch that hangs delays only the probes in its first second. An old result is not reported.
func TestProbeOfAHangingIssuer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := NewFetcher(time.Now, slog.New(slog.DiscardHandler))
		defer f.Close()
		dial := func(context.Context, outbound.Route, string) (net.Conn, error) {
			<-t.Context().Done()
			return nil, net.ErrClosed
		}
		i := &Issuer{keys: &remote{
			conf: Config{URL: "https://ci.example"}, fetcher: f, transport: outbound.New(outbound.Config{Dial: dial}),
		}}
		for _, c := range []struct {
			after, wait time.Duration
			known       bool
		}{
			{0, probeWait, false}, {0, 0, false}, {fetchTimeout, probeWait, true}, {0, 0, true},
			{time.Hour, probeWait, false},
		} {
			time.Sleep(c.after)
			start := time.Now()
			why, known := i.Probe().Result(t.Context())
			if known != c.known || (why != "") != known || time.Since(start) != c.wait {
				t.Errorf("%+v: %q, %t after %v", c, why, known, time.Since(start))
			}
		}
	})
}
