package server

import (
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/overload"
)

// Per-connection limits, for gRPC and HTTP.
const (
	streamWindow = 64 << 10
	connWindow   = 1 << 20
	maxHeaders   = 16 << 10
	idleTimeout  = 15 * time.Minute
	pingAfter    = 30 * time.Second
	pingTimeout  = 10 * time.Second
)

// grpcOptions returns the options of the gRPC server: the interceptors, and limits on every
// resource that a client can consume.
func (s *Server) grpcOptions(handshake credentials.TransportCredentials) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(handshake),
		grpc.InTapHandle(s.admitGRPC),
		grpc.ForceServerCodecV2(responseCodec{encoding.GetCodecV2(proto.Name)}),
		// Stream workers reuse their stacks. Without workers, a Reveal call spends a fifth of its
		// CPU time growing a new stack. When all workers are busy, a call gets its own goroutine.
		grpc.NumStreamWorkers(256),
		grpc.ConnectionTimeout(s.limits.Handshake),
		grpc.MaxSendMsgSize(s.limits.MaxResponseSize()),
		grpc.MaxConcurrentStreams(s.limits.Streams),
		// The flow-control windows limit how many unread bytes a client may send. Only the stream
		// window limits memory, because gRPC replenishes the connection window as soon as data
		// arrives.
		grpc.StaticStreamWindowSize(streamWindow),
		grpc.StaticConnWindowSize(connWindow),
		grpc.MaxHeaderListSize(maxHeaders),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime: 5 * time.Second, PermitWithoutStream: true,
		}),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle: idleTimeout, Time: pingAfter, Timeout: pingTimeout,
		}),
		grpc.ChainUnaryInterceptor(s.interceptUnary),
		grpc.ChainStreamInterceptor(s.interceptStream),
	}
}

// interceptUnary wraps every unary handler: it traces and counts the call, and converts errors and
// panics to status errors.
func (s *Server) interceptUnary(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (out any, err error) {
	begin := time.Now()
	ctx, end := s.gate.Trace(ctx, info.FullMethod)
	defer func() {
		if p := recover(); p != nil {
			out, err = nil, s.reportPanic(info.FullMethod, p)
		}
		err = s.finishCall(ctx, info.FullMethod, begin, err)
		end(status.Code(err))
	}()
	if err := request.TextToBytes(req); err != nil {
		return nil, err
	}
	s.waitForLeaderIfNeeded(ctx, info.FullMethod)
	if a, ok := admissionOf(ctx); ok && a.authenticated && !overload.IsLongPoll(info.FullMethod) {
		done, ok := s.shedder.Admit(ctx, a.client[0].Name) // a delegated vault counts as one principal
		if !ok {
			s.gate.CountRejected(gate.ClientAddr(ctx), a.principal, gate.TooManyCalls)
			return nil, apierror.New(hizov1.ReasonOverloaded)
		}
		var endCall func()
		ctx, endCall = request.BeginCall(ctx, s.serverWaits, func(finished bool) { done(finished); a.turn.end() })
		defer endCall()
	}
	if out, err = handler(gate.WithRequest(ctx, info.FullMethod, req), req); err != nil {
		return nil, apierror.ElideInput(err, req)
	}
	return outgoingOf(ctx, out), nil
}

func (s *Server) interceptStream(
	srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
) (err error) {
	begin := time.Now()
	defer func() {
		if p := recover(); p != nil {
			err = s.reportPanic(info.FullMethod, p)
		}
		err = s.finishCall(stream.Context(), info.FullMethod, begin, err)
	}()
	s.waitForLeaderIfNeeded(stream.Context(), info.FullMethod)
	if _, overHTTP := stream.(*httpStream); !overHTTP {
		if a, ok := admissionOf(stream.Context()); ok {
			defer a.finish()
		}
		stream = &readingStream{ServerStream: stream, s: s, single: !info.IsClientStream}
	}
	if !strings.HasPrefix(info.FullMethod, "/hizo.") {
		stream = publicStream{stream, s.unauthenticated.cpu}
	}
	recording := &recordingStream{ServerStream: stream}
	err = handler(srv, recording)
	return apierror.ElideInput(err, recording.request.Load())
}

// recordingStream remembers the last request of a stream.
type recordingStream struct {
	grpc.ServerStream
	request atomic.Value // a handler may receive in a goroutine that outlives it
}

func (r *recordingStream) RecvMsg(m any) error {
	err := r.ServerStream.RecvMsg(m)
	if err == nil {
		r.request.Store(m)
	}
	return err
}

// reportPanic logs where a handler panicked. It does not log the value of the panic, which may
// quote a request.
func (s *Server) reportPanic(method string, p any) error {
	kind := "panic"
	if e, ok := p.(error); ok {
		if r, ok := errors.AsType[interface {
			error
			RuntimeError()
		}](e); ok {
			kind = r.Error() // safe to log: runtime errors contain only numbers and type names
		}
	}
	s.log.Error("a request panicked", "method", method, "panic", kind, "stack", string(debug.Stack()))
	return apierror.New(hizov1.ReasonInternal)
}

// finishCall converts err to a status error, and logs and counts the call. It never logs the
// principal or the resource, which belong in the audit log. Request and response bodies are not
// logged anywhere.
func (s *Server) finishCall(ctx context.Context, method string, begin time.Time, err error) error {
	err = apierror.AfterDeadline(ctx, method, s.toStatusError(ctx, method, err))
	s.metrics.observeRequest(method, status.Code(err), begin)
	if s.log.Enabled(ctx, slog.LevelDebug) {
		s.log.Debug("request", "method", method, "code", status.Code(err), "client", gate.ClientAddr(ctx), "took",
			time.Since(begin))
	}
	return err
}

// toStatusError converts err to a gRPC status error. It logs only internal errors, because denials
// are in the audit log.
func (s *Server) toStatusError(ctx context.Context, method string, err error) error {
	if err == nil {
		return nil
	}
	if _, ours := errors.AsType[*apierror.Error](err); !ours {
		if st, ok := status.FromError(err); ok && st.Code() != codes.Unknown {
			return err // an error from gRPC itself, such as an unknown method
		}
	}
	e := apierror.From(err)
	if why, ok := errors.AsType[*apierror.Error](context.Cause(ctx)); ok && e.Reason == hizov1.ReasonCanceled {
		e = why // this node canceled the call, so report the cause instead of a generic "canceled"
	}
	if e.Reason == hizov1.ReasonInternal && ctx.Err() == nil {
		s.log.Error("a request failed", "method", method, "error", e.Cause)
	}
	return e.GRPCStatus().Err()
}
