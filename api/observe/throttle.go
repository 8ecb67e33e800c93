package observe

import (
	"net/http"
	"net/netip"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// throttle charges each request to the CPU budget of the client's network. Requests over budget
// wait in a shared queue, which may use 5% of a CPU core. They are never rejected. Otherwise an
// attacker on the liveness probe's network could make the probe fail and get the node restarted.
func throttle(budget *limit.Budget, cost time.Duration, next http.Handler) http.Handler {
	turns := time.Tick(20 * cost)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, _ := netip.ParseAddrPort(r.RemoteAddr) // all clients without an IP address share one budget
		if !budget.Charge(from.Addr(), cost) {
			select {
			case <-turns:
			case <-r.Context().Done():
				panic(http.ErrAbortHandler) // a plain return would make net/http respond with status 200
			}
		}
		next.ServeHTTP(w, r)
	})
}

// costScrape is the CPU time charged for one request to /metrics.
const costScrape = 5 * time.Millisecond
