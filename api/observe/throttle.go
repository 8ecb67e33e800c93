package observe

import (
	"net/http"
	"net/netip"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// throttle charges the CPU cost of each request to the budget of the client's network. Requests
// over budget wait in a shared queue, which may use 5% of a CPU core.
//
// They are delayed rather than rejected. With rejections, an attacker on the same network as the
// liveness probe could exhaust the budget, make the probe fail and get the node restarted.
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
