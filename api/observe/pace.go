package observe

import (
	"net/http"
	"net/netip"
	"time"

	"github.com/hizo/hizo/transport/limit"
)

// paced charges each request to its network. The requests of all networks above the budget take turns, and get a twentieth of a core.
// None is refused: a probe may share its address with an attacker, and a failed probe restarts the node.
func paced(budget *limit.Budget, cost time.Duration, next http.Handler) http.Handler {
	turns := time.Tick(20 * cost)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from, _ := netip.ParseAddrPort(r.RemoteAddr) // clients without an address count as one
		if !budget.Charge(from.Addr(), cost) {
			select {
			case <-turns:
			case <-r.Context().Done():
				panic(http.ErrAbortHandler) // or the answer would be 200
			}
		}
		next.ServeHTTP(w, r)
	})
}

// costScrape is what /metrics counts in the budget.
const costScrape = 5 * time.Millisecond
