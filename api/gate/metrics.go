package gate

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/hizo/hizo/api/policy"
)

// metrics count the gate's decisions. Label values come from fixed sets, never from a client.
type metrics struct {
	logins        *prometheus.CounterVec
	denials       *prometheus.CounterVec
	rateLimited   prometheus.Counter
	forgedRecords prometheus.Counter

	actions []policy.Action // actions that may appear as labels of the denial counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		logins: f.NewCounterVec(prometheus.CounterOpts{
			Name: "hizo_logins_total", Help: "Logins by method and outcome: success or failure.",
		}, []string{"method", "outcome"}),
		denials: f.NewCounterVec(prometheus.CounterOpts{
			Name: "hizo_denials_total",
			Help: "Denied requests by action. For details, run hizo audit search --decision denied.",
		}, []string{"action"}),
		rateLimited: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_rate_limited_total", Help: "Requests rejected by the rate limit of their principal or address.",
		}),
		forgedRecords: f.NewCounter(prometheus.CounterOpts{
			Name: "hizo_forged_records_total",
			Help: "Requests rejected because a stored record failed its MAC check, which indicates tampering with a disk.",
		}),
		actions: policy.Actions(),
	}
	for _, method := range loginMethods { // initialize each series to 0, so that it is exported from the start
		m.logins.WithLabelValues(method, "success")
		m.logins.WithLabelValues(method, "failure")
	}
	return m
}

func (m *metrics) countDenial(a policy.Action) {
	if slices.Contains(m.actions, a) {
		m.denials.WithLabelValues(string(a)).Inc()
	}
}

func (m *metrics) countLogin(method, outcome string) {
	if slices.Contains(loginMethods, method) {
		m.logins.WithLabelValues(method, outcome).Inc()
	}
}
