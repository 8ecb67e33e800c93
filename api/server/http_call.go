package server

import (
	"context"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
)

// This file dispatches an admitted HTTP request to a service method. It uses the generated gRPC
// handlers, with the same interceptors.

// rpc is one method of a service. It has either a unary handler or a stream handler.
type rpc struct {
	name    string // full method name, such as "/hizo.v1.SecretService/Put"
	changes bool   // the method is a mutation, so calls need a request ID
	service any
	unary   grpc.MethodHandler
	stream  grpc.StreamHandler
}

// registerHTTP makes the methods of a service available over HTTP. It skips client-streaming
// methods; only the gRPC reflection service has any.
func (s *Server) registerHTTP(desc *grpc.ServiceDesc, service any) {
	add := func(name string, m *rpc) {
		m.name, m.service = "/"+desc.ServiceName+"/"+name, service
		m.changes = strings.HasPrefix(m.name, "/hizo.") && !hizov1.Repeatable(m.name)
		s.rpcs[m.name], s.routes[m.name] = m, s.connectRoute(m)
	}
	for _, m := range desc.Methods {
		add(m.MethodName, &rpc{unary: m.Handler})
	}
	for _, m := range desc.Streams {
		if !m.ClientStreams {
			add(m.StreamName, &rpc{stream: m.Handler})
		}
	}
}

// httpCall is one RPC that arrived over HTTP. It implements grpc.ServerTransportStream, through
// which services get the method name and set headers.
type httpCall struct {
	*rpc
	s      *Server
	decode func(context.Context, proto.Message) error // decodes the HTTP request into the request message
	header func(key, value string)                    // adds a header to the response
	// begun, if not nil, is called when a watch has been accepted. See request.NotifyWatchStarted.
	begun func()
}

// Method implements grpc.ServerTransportStream.
func (c *httpCall) Method() string { return c.name }

// SetHeader implements grpc.ServerTransportStream.
func (c *httpCall) SetHeader(md metadata.MD) error {
	for key, values := range md {
		for _, value := range values {
			c.header(key, value)
		}
	}
	return nil
}

// SendHeader implements grpc.ServerTransportStream. The headers are sent with the first message.
func (c *httpCall) SendHeader(md metadata.MD) error { return c.SetHeader(md) }

// SetTrailer implements grpc.ServerTransportStream. It does nothing, because no service sets
// trailers.
func (c *httpCall) SetTrailer(metadata.MD) error { return nil }

// decodeRequest decodes the request. As in gRPC, the size limit applies to the request's protobuf
// encoding, even if the client sent a shorter JSON text.
func (c *httpCall) decodeRequest(ctx context.Context, m any) error {
	message := m.(proto.Message)
	if err := c.decode(ctx, message); err != nil {
		return err
	}
	if most := c.s.limits.MaxRequestSize(c.name); proto.Size(message) > most {
		return tooLarge(most)
	}
	return nil
}

// checkResponse checks the size of a response, as gRPC does.
func (c *httpCall) checkResponse(m any) (proto.Message, error) {
	message := m.(proto.Message)
	if most := c.s.limits.MaxResponseSize(); proto.Size(message) > most {
		return nil, apierror.Newf(hizov1.ReasonLimit, "the response has more than %d bytes: ask for less", most)
	}
	return message, nil
}

// runUnary runs a unary method, and returns its response or a status error.
func (c *httpCall) runUnary(ctx context.Context) (proto.Message, error) {
	out, err := c.unary(c.service, grpc.NewContextWithServerTransportStream(ctx, c), func(m any) error {
		if err := c.decodeRequest(ctx, m); err != nil {
			// Log and count the call here, because the interceptor that normally does so does not
			// run if decoding fails.
			return c.s.finishCall(ctx, c.name, time.Now(), err)
		}
		return nil
	}, c.s.interceptUnary)
	if err != nil {
		return nil, err
	}
	return c.checkResponse(out)
}

// runStream runs a server-streaming method, and passes each message to the send function. No
// message is sent after runStream returns. Errors are status errors.
func (c *httpCall) runStream(ctx context.Context, send func(proto.Message) error) error {
	if c.begun != nil {
		ctx = request.WithWatchStarted(ctx, c.begun)
	}
	ctx, cancel := context.WithCancel(grpc.NewContextWithServerTransportStream(ctx, c))
	stream := &httpStream{httpCall: c, ctx: ctx, send: send}
	defer func() {
		stream.sending.Lock()
		defer stream.sending.Unlock()
		cancel()
	}()
	return c.s.interceptStream(c.service, stream, &grpc.StreamServerInfo{FullMethod: c.name, IsServerStream: true},
		c.stream)
}

// httpStream is the grpc.ServerStream of an httpCall.
type httpStream struct {
	*httpCall
	ctx     context.Context
	sending sync.Mutex // needed because a watch sends from a goroutine that can outlive its handler
	send    func(proto.Message) error
}

// Context implements grpc.ServerStream.
func (h *httpStream) Context() context.Context { return h.ctx }

// SetTrailer implements grpc.ServerStream.
func (h *httpStream) SetTrailer(metadata.MD) {}

// RecvMsg implements grpc.ServerStream.
func (h *httpStream) RecvMsg(m any) error { return h.decodeRequest(h.ctx, m) }

// SendMsg implements grpc.ServerStream.
func (h *httpStream) SendMsg(m any) error {
	h.sending.Lock()
	defer h.sending.Unlock()
	if err := h.ctx.Err(); err != nil {
		return err
	}
	message, err := h.checkResponse(m)
	if err == nil && h.send(message) != nil {
		return context.Canceled // the client disconnected; not worth logging
	}
	return err
}
