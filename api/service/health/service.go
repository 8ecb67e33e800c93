// Package health implements the gRPC health protocol for load balancers and probes. Its calls need
// no token and are not audited. The status is SERVING if the node is initialized, is unsealed,
// knows a leader and is not stalled. That applies to each service, and to the server as a whole
// (the empty service name).
package health

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/crypto/keyring"
)

// Node is the part of *cluster.Node that the service uses.
type Node interface {
	Initialized() bool
	TermBegun() bool
	Stalled() error
	Leader() (cluster.LeaderInfo, bool)
	Keyring() (*keyring.Keyring, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Node    Node
	Context context.Context // canceled when the server shuts down
}

// Service implements grpc_health_v1.HealthServer.
type Service struct {
	grpc_health_v1.UnimplementedHealthServer
	node Node
	ctx  context.Context // canceled when the server shuts down
}

// New returns the service.
func New(c Config) *Service {
	return &Service{node: c.Node, ctx: c.Context}
}

func (s *Service) ready() bool {
	if !s.node.Initialized() || s.ctx.Err() != nil {
		return false
	}
	if _, err := s.node.Keyring(); err != nil {
		return false
	}
	_, ok := s.node.Leader()
	return ok
}

// check returns the status of a service, and false if there is no such service.
func (s *Service) check(service string) (grpc_health_v1.HealthCheckResponse_ServingStatus, bool) {
	live := s.node.Stalled() == nil
	serving := live && s.ready()
	switch service {
	case "", hizov1.HealthReady:
	case hizov1.HealthLive:
		serving = live
	case hizov1.HealthLeader:
		serving = serving && s.node.TermBegun()
	default:
		d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
		if of, ok := d.(protoreflect.ServiceDescriptor); !ok || of.ParentFile().Package() != "hizo.v1" {
			return grpc_health_v1.HealthCheckResponse_SERVICE_UNKNOWN, false
		}
	}
	if serving {
		return grpc_health_v1.HealthCheckResponse_SERVING, true
	}
	return grpc_health_v1.HealthCheckResponse_NOT_SERVING, true
}

// Check returns the current serving status of a service.
func (s *Service) Check(
	_ context.Context, req *grpc_health_v1.HealthCheckRequest,
) (*grpc_health_v1.HealthCheckResponse, error) {
	st, known := s.check(req.GetService())
	if !known {
		return nil, status.Error(codes.NotFound, "unknown service")
	}
	return &grpc_health_v1.HealthCheckResponse{Status: st}, nil
}

// Watch streams the serving status of a service. It polls four times a second, because the node
// does not signal sealing or loss of leadership.
func (s *Service) Watch(
	req *grpc_health_v1.HealthCheckRequest, stream grpc.ServerStreamingServer[grpc_health_v1.HealthCheckResponse],
) error {
	if _, known := s.check(req.GetService()); !known {
		return status.Error(codes.NotFound, "unknown service")
	}
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	last := grpc_health_v1.HealthCheckResponse_ServingStatus(-1)
	for {
		if st, _ := s.check(req.GetService()); st != last {
			last = st
			if err := stream.Send(&grpc_health_v1.HealthCheckResponse{Status: st}); err != nil {
				return err
			}
		}
		select {
		case <-tick.C:
		case <-stream.Context().Done():
			return stream.Context().Err()
		case <-s.ctx.Done():
			return apierror.New(hizov1.ReasonShutdown)
		}
	}
}
