package server

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/cluster/meter"
)

// meters count the calls of this node's clients. No name in them is from a client: who asks for what, and from where, is in the
// audit log only.
type meters struct {
	calls map[string]*callMeter // by full method; does not change after register
}

// lastCode is the highest status code of gRPC.
const lastCode = codes.Unauthenticated

type callMeter struct {
	stream  bool
	latency *meter.Histogram // in ns; nil for streams
	codes   [lastCode + 1]meter.Counter
}

func newMeters() *meters { return &meters{calls: make(map[string]*callMeter)} }

// register makes a meter for each method that is served.
func (m *meters) register(services map[string]grpc.ServiceInfo) {
	for service, info := range services {
		for _, method := range info.Methods {
			c := &callMeter{stream: method.IsServerStream || method.IsClientStream}
			if !c.stream {
				c.latency = meter.NewDurations()
			}
			m.calls["/"+service+"/"+method.Name] = c
		}
	}
}

// called counts one call.
func (m *meters) called(method string, code codes.Code, begin time.Time) {
	c := m.calls[method]
	if c == nil || code > lastCode {
		return
	}
	c.codes[code].Add(1)
	if c.latency != nil {
		c.latency.Since(begin)
	}
}

// Numbers are what a server has counted since the process began.
type Numbers struct {
	gate.Decisions
	Calls map[string]CallNumbers // by full method; only those that were called

	Connections int
}

// CallNumbers are those of one method.
type CallNumbers struct {
	Codes   map[codes.Code]uint64
	Latency *meter.Distribution // nil: a stream
}

// Numbers reads the counts.
func (s *Server) Numbers() Numbers {
	out := Numbers{
		Decisions: s.gate.Decisions(), Calls: make(map[string]CallNumbers),
		Connections: s.unauthenticated.connections.Used(),
	}
	for method, c := range s.meters.calls {
		n := CallNumbers{Codes: make(map[codes.Code]uint64)}
		for code := range c.codes {
			if count := c.codes[code].Load(); count > 0 {
				n.Codes[codes.Code(code)] = count
			}
		}
		if len(n.Codes) == 0 {
			continue
		}
		if !c.stream {
			d := c.latency.Load()
			n.Latency = &d
		}
		out.Calls[method] = n
	}
	return out
}
