package server

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// metrics holds the Prometheus metrics for client requests. All label values come from fixed sets.
// Principals, paths and addresses are never used as labels, and appear only in the audit log.
type metrics struct {
	requests *prometheus.CounterVec
	methods  map[string]*methodMetrics // series by full method name; read-only after newMetrics
}

// methodMetrics caches the series of one method, so that a request needs no label lookup. Each
// series is created on first use, which keeps unused methods and codes out of the scrape.
type methodMetrics struct {
	label    string
	duration func() prometheus.Observer                                    // latency histogram; nil for streams
	requests [codes.Unauthenticated + 1]atomic.Pointer[prometheus.Counter] // request counters by status code
}

func newMetrics(
	reg prometheus.Registerer, services map[string]grpc.ServiceInfo, connections, queued func() int,
) *metrics {
	f := promauto.With(reg)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "hizo_connections", Help: "Open client connections."},
		func() float64 { return float64(connections()) })
	f.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hizo_connections_queued", Help: "Client connections that wait for their TLS handshake.",
	}, func() float64 { return float64(queued()) })
	durations := f.NewHistogramVec(prometheus.HistogramOpts{
		Name: "hizo_request_duration_seconds", Help: "Latency of unary client requests, by method.",
		Buckets: []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
	}, []string{"method"})
	m := &metrics{
		requests: f.NewCounterVec(prometheus.CounterOpts{
			Name: "hizo_requests_total", Help: "Client requests by method and gRPC status code.",
		}, []string{"method", "code"}),
		methods: make(map[string]*methodMetrics),
	}
	for service, info := range services {
		for _, method := range info.Methods {
			series := &methodMetrics{label: service + "/" + method.Name}
			if !method.IsServerStream && !method.IsClientStream {
				series.duration = sync.OnceValue(func() prometheus.Observer {
					return durations.WithLabelValues(series.label)
				})
			}
			m.methods["/"+series.label] = series
		}
	}
	return m
}

// observeRequest records a finished request. It ignores unknown methods and codes.
func (m *metrics) observeRequest(method string, code codes.Code, begin time.Time) {
	series := m.methods[method]
	if series == nil || code > codes.Unauthenticated {
		return
	}
	counter := series.requests[code].Load()
	if counter == nil {
		counter = new(m.requests.WithLabelValues(series.label, code.String()))
		series.requests[code].Store(counter)
	}
	(*counter).Inc()
	if series.duration != nil {
		series.duration().Observe(time.Since(begin).Seconds())
	}
}
