package server

import (
	"cmp"
	"context"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/limit"
)

// localConn calls this node's methods in-process, on behalf of an admitted HTTP request. It is the
// only way for the Vault-compatible API and the web UI to reach the services.
type localConn struct{ s *Server }

// serviceContext converts a caller's outgoing context to the incoming context of a service.
func (l localConn) serviceContext(ctx context.Context, method string) (context.Context, error) {
	a, admitted := admissionOf(ctx)
	if !admitted {
		return nil, status.Error(codes.Internal, "a call in this process needs the context of a request")
	}
	if !a.authenticated {
		l.s.unauthenticated.cpu.Charge(gate.ClientAddr(ctx), limit.CostCall)
	}
	if err := ctx.Err(); err != nil {
		return nil, l.s.toStatusError(ctx, method, err)
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	if token, ok := md[hizov1.MetaAuthorization]; ok {
		ctx, _ = l.s.gate.ReadToken(ctx, token)
	}
	return metadata.NewIncomingContext(ctx, md), nil
}

// decoderFor returns a function for httpCall.decode that gives the service a copy of the request. A
// copy is needed because services wipe the secret values in their requests.
func decoderFor(request any) func(context.Context, proto.Message) error {
	b, err := proto.Marshal(request.(proto.Message))
	return func(ctx context.Context, into proto.Message) error {
		if err != nil {
			return apierror.Newf(hizov1.ReasonInvalid, "a name or a text of the request is not UTF-8: correct it")
		}
		return (&encoded{data: b}).decode(ctx, into)
	}
}

// Invoke implements grpc.ClientConnInterface.
func (l localConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	m := l.s.rpcs[method]
	if m == nil || m.unary == nil {
		return errNoMethod
	}
	ctx, err := l.serviceContext(ctx, method)
	if err != nil {
		return err
	}
	var header metadata.MD
	call := &httpCall{rpc: m, s: l.s, decode: decoderFor(args), header: func(key, value string) {
		header = metadata.Join(header, metadata.Pairs(key, value))
	}}
	out, err := call.runUnary(ctx)
	for _, opt := range opts {
		if h, ok := opt.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = header
		}
	}
	if err == nil {
		proto.Reset(reply.(proto.Message))
		proto.Merge(reply.(proto.Message), out)
	}
	return err
}

// NewStream implements grpc.ClientConnInterface for server streams. The stream ends with ctx, and
// has no headers.
func (l localConn) NewStream(
	ctx context.Context, _ *grpc.StreamDesc, method string, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	m := l.s.rpcs[method]
	if m == nil || m.stream == nil {
		return nil, errNoMethod
	}
	ctx, err := l.serviceContext(ctx, method)
	if err != nil {
		return nil, err
	}
	return &localStream{
		ctx: ctx, call: httpCall{rpc: m, s: l.s, header: func(string, string) {}}, messages: make(chan proto.Message),
	}, nil
}

// localStream is the caller's end of a server stream.
type localStream struct {
	ctx      context.Context
	call     httpCall
	messages chan proto.Message
	err      error // set before messages is closed
}

// SendMsg accepts the stream's only request, and starts the service's handler.
func (l *localStream) SendMsg(request any) error {
	l.call.decode = decoderFor(request)
	l.call.s.localStreams.Go(func() {
		defer close(l.messages)
		l.err = cmp.Or(l.call.runStream(l.ctx, func(m proto.Message) error {
			select {
			case l.messages <- proto.Clone(m): // cloned because the service may reuse the message
				return nil
			case <-l.ctx.Done():
				return l.ctx.Err()
			}
		}), io.EOF)
	})
	return nil
}

// RecvMsg implements grpc.ClientStream.
func (l *localStream) RecvMsg(into any) error {
	m, ok := <-l.messages
	if !ok {
		return l.err
	}
	proto.Reset(into.(proto.Message))
	proto.Merge(into.(proto.Message), m)
	return nil
}

func (l *localStream) Context() context.Context { return l.ctx }

func (*localStream) Header() (metadata.MD, error) { return nil, nil }

func (*localStream) Trailer() metadata.MD { return nil }

func (*localStream) CloseSend() error { return nil }
