package server

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/transport/limit"
)

// The code in this file reads request messages directly, instead of leaving that to gRPC. gRPC has
// only one size limit for all methods, and it starts reading a message before the server can
// reserve memory for it.

// incoming is gRPC's transport-level stream, which gives access to a call's raw bytes.
type incoming interface {
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
}

// readChunkSize is how many bytes of a request are read at a time. It is small to limit memory use.
// A client may send each byte in its own HTTP/2 frame, and buffering those frames until the chunk
// is complete takes 50 times the chunk's size.
const readChunkSize = 256

// receive reads one request message of a call into m. If the `single` argument is true, it fails if
// the client sends another message.
func (s *Server) receive(ctx context.Context, m any, single bool) error {
	err := s.read(ctx, m)
	if err == nil && single {
		if err = s.read(ctx, m); err == nil {
			err = status.Error(codes.Internal, "one message was expected, and another one came")
		} else if errors.Is(err, io.EOF) {
			err = nil
		}
	}
	// A truncated message is the client's fault. Convert the error to a status error, which is not
	// logged.
	if single && errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		err = status.Error(codes.Internal, "the call ended before its message was complete")
	}
	if err != nil {
		if why, ok := errors.AsType[*apierror.Error](context.Cause(ctx)); ok {
			return why
		}
		return err
	}
	if a, ok := admissionOf(ctx); ok {
		return s.requestArrived(ctx, a)
	}
	return nil
}

func (s *Server) read(ctx context.Context, m any) error {
	in, ok := grpc.ServerTransportStreamFromContext(ctx).(incoming)
	message, isProto := m.(proto.Message)
	a, admitted := admissionOf(ctx)
	if !ok || !isProto || !admitted {
		return errors.New("this version of gRPC reads messages in another way")
	}
	var header [5]byte // compression flag and length
	if err := in.ReadMessageHeader(header[:]); err != nil {
		return err
	}
	if header[0] != 0 {
		return status.Error(codes.Unimplemented, "the message is compressed: send it as it is")
	}
	method, _ := grpc.Method(ctx)
	size, most := int(binary.BigEndian.Uint32(header[1:])), s.limits.MaxRequestSize(method)
	if size > most {
		return status.Errorf(codes.ResourceExhausted, "the message has %d bytes, and this method accepts %d", size,
			most)
	}
	if size > callSize {
		if err := s.authenticateLarge(ctx, a, method); err != nil {
			return err
		}
		if err := a.reserve(ctx, size); err != nil {
			return err
		}
	}
	b := make([]byte, 0, min(size, 4<<10)) // the buffer grows only as data arrives
	for len(b) < size {
		data, err := in.Read(min(readChunkSize, size-len(b)))
		if err != nil {
			return err
		}
		for _, part := range data {
			b = append(b, part.ReadOnlyData()...)
		}
		a.received(data.Len())
		data.Free()
	}
	if err := admitElements(ctx, request.CountProtoElements(0, b, message.ProtoReflect().Descriptor())); err != nil {
		return err
	}
	if err := proto.Unmarshal(b, message); err != nil {
		return status.Error(codes.Internal, "the message is not what this method takes")
	}
	return nil
}

// authenticateLarge checks that the sender of a request larger than callSize is authenticated,
// because all methods that accept large requests require a login. If admission control did not
// recognize the token, authenticateLarge checks it again by calling WhoAmI. The token may come from
// a recent login that this node had not yet learned about.
func (s *Server) authenticateLarge(ctx context.Context, a *admission, method string) error {
	if a.authenticated || !request.IsLarge(method) {
		return nil
	}
	if p, ok := peer.FromContext(ctx); ok {
		// Remove LocalAddr from the peer, so that the WhoAmI response is not tracked as an unread
		// response. It is never sent to the client.
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: p.Addr})
	}
	_, err := hizov1.NewAuthServiceClient(localConn{s}).WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	return err
}

// registrar registers services for gRPC and HTTP, and makes their unary handlers read requests
// through Server.receive.
type registrar struct {
	*grpc.Server
	s *Server
}

// RegisterService implements grpc.ServiceRegistrar.
func (r registrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	r.s.registerHTTP(desc, impl)
	d := *desc
	d.Methods = slices.Clone(desc.Methods)
	for i := range d.Methods {
		handle := d.Methods[i].Handler
		d.Methods[i].Handler = func(
			srv any, ctx context.Context, _ func(any) error, with grpc.UnaryServerInterceptor,
		) (any, error) {
			if a, ok := admissionOf(ctx); ok {
				defer a.finish()
				if a.authenticated {
					growStack(0)
				}
			}
			return handle(srv, ctx, func(m any) error { return r.s.receive(ctx, m, true) }, with)
		}
	}
	r.Server.RegisterService(&d, impl)
}

// growStack makes the Go runtime enlarge the goroutine's stack to 32 KiB at once, by declaring a
// large array. Otherwise the runtime would double and copy the stack several times during an RPC.
// gRPC's worker goroutines (grpc.NumStreamWorkers) normally avoid that cost, but long-lived watches
// can occupy all of them. Returning frame[i] keeps the compiler from optimizing the array away.
//
//go:noinline
func growStack(i int) byte {
	var frame [16 << 10]byte
	return frame[i]
}

// readingStream makes a streaming handler read its requests through Server.receive.
type readingStream struct {
	grpc.ServerStream
	s      *Server
	single bool
	last   *outgoing // the most recent response message; accessed only by the sending goroutine
}

// RecvMsg implements grpc.ServerStream.
func (r *readingStream) RecvMsg(m any) error { return r.s.receive(r.Context(), m, r.single) }

// SendMsg waits until the previous message has been sent, so a stream has at most one message that
// the client has not read. That message is charged to the memory limit for unread responses, even
// after the stream has ended.
func (r *readingStream) SendMsg(m any) error {
	if r.last != nil {
		select {
		case <-r.last.sent:
		case <-r.Context().Done():
			return r.Context().Err()
		}
	}
	m = outgoingOf(r.Context(), m)
	r.last, _ = m.(*outgoing)
	return r.ServerStream.SendMsg(m)
}

// publicStream is a stream that needs no login: reflection or health.
type publicStream struct {
	grpc.ServerStream
	work *limit.Budget
}

// SendMsg charges the client's CPU budget for the size of the response: each kilobyte costs as much
// as one call. Otherwise a tiny reflection request could cheaply fetch the descriptors of the whole
// API.
func (p publicStream) SendMsg(m any) error {
	message, _ := m.(proto.Message)
	cost := time.Duration(proto.Size(message)>>10) * limit.CostCall
	if a, ok := admissionOf(p.Context()); ok && cost > 0 && !p.work.Charge(gate.ClientAddr(p.Context()), cost) {
		a.stop(gate.CPUBudgetExceeded)()
		return apierror.New(hizov1.ReasonOverloaded)
	}
	return p.ServerStream.SendMsg(m)
}
