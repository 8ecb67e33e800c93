package server

import (
	"context"
	"errors"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/requestid"
)

// This file serves every method over the Connect protocol (https://connectrpc.com/docs/protocol).

var errNoMethod = status.Error(codes.Unimplemented, "unknown method: GET /openapi.json lists all paths")

// connectRoute returns the route of one method. The route accepts both the Connect and the gRPC
// protocol. gRPC requests arrive here if the client offers both HTTP/1.1 and HTTP/2 in the TLS
// handshake.
func (s *Server) connectRoute(m *rpc) route {
	types := []string{"application/json", "application/proto", "application/grpc", "application/grpc+proto"}
	if m.stream != nil {
		types[0], types[1] = "application/connect+json", "application/connect+proto"
	}
	handler := sync.OnceValue(func() http.Handler { return s.connectHandler(m) })
	return route{method: m.name, serve: func(x *exchange, r *http.Request) {
		if !x.requireMethod(r, http.MethodPost) {
			return
		}
		if !hasContentType(r, types) {
			x.Header().Set("Accept-Post", strings.Join(types, ", "))
			err := apierror.Newf(hizov1.ReasonInvalid,
				"this method does not take this content type: send the header `Content-Type: %s`", types[0])
			x.reject(http.StatusUnsupportedMediaType, s.finishCall(r.Context(), m.name, time.Now(), err))
			return
		}
		if m.changes && r.Header.Values(hizov1.MetaRequestID) == nil { // generate a request ID, because a shell script cannot easily create a UUIDv7
			id := requestid.New()
			x.Header().Set(hizov1.MetaRequestID, id)
			r.Header.Set(hizov1.MetaRequestID, id)
			r = r.WithContext(metadata.NewIncomingContext(r.Context(), metadataOf(r.Header, false)))
		}
		if x.conn.job && m.stream == nil && r.ProtoMajor == 1 && r.ProtoMinor == 1 {
			defer x.conn.sendInterimResponses()()
		}
		handler().ServeHTTP(x, r)
		if x.status == 0 {
			// Remove the empty Accept-Encoding header that connect-go adds. The header is needed
			// only in a response that rejects a compressed request.
			delete(x.Header(), "Accept-Encoding")
		}
	}}
}

// hasContentType reports whether the request has one of the given content types. It also removes
// parameters such as charset from the request's header. Otherwise connect-go would use its own
// codec for "json; charset=utf-8", and that codec ignores unknown fields.
func hasContentType(r *http.Request, types []string) bool {
	given := r.Header.Get("Content-Type")
	if slices.Contains(types, given) {
		return true
	}
	bare, params, err := mime.ParseMediaType(given)
	r.Header.Set("Content-Type", bare)
	return err == nil && slices.Contains(types, bare) &&
		(params["charset"] == "" || strings.EqualFold(params["charset"], "utf-8"))
}

func (s *Server) connectHandler(m *rpc) http.Handler {
	options := connect.WithHandlerOptions(
		connect.WithCodec(codec{json: true}), connect.WithCodec(codec{}),
		// disable compression: it would bypass size limits, and compressed sizes can leak secret
		// values
		connect.WithCompression("gzip", nil, nil),
	)
	if m.stream != nil {
		return connect.NewServerStreamHandler(m.name,
			func(ctx context.Context, req *connect.Request[encoded], out *connect.ServerStream[proto.Message]) error {
				disableProxyBuffering(out.ResponseHeader())
				call := &httpCall{rpc: m, s: s, decode: req.Msg.decode, header: out.ResponseHeader().Add}
				return connectError(call.runStream(ctx, func(m proto.Message) error { return out.Send(&m) }))
			}, options)
	}
	return connect.NewUnaryHandler(m.name,
		func(ctx context.Context, req *connect.Request[encoded]) (*connect.Response[proto.Message], error) {
			call := &httpCall{rpc: m, s: s, decode: req.Msg.decode, header: func(key, value string) {
				if info, ok := connect.CallInfoForHandlerContext(ctx); ok {
					info.ResponseHeader().Add(key, value)
				}
			}}
			out, err := call.runUnary(ctx)
			if err != nil {
				if m.changes && req.Peer().Protocol == connect.ProtocolConnect {
					err = abortIfOutcomeUnknown(err)
				}
				return nil, connectError(err)
			}
			return connect.NewResponse(&out), nil
		}, options)
}

// abortIfOutcomeUnknown changes the error code to Aborted (HTTP 409) if a failed mutation may still
// have taken effect. With HTTP 5xx, curl and many libraries would retry automatically, and could
// apply the mutation twice.
func abortIfOutcomeUnknown(err error) error {
	st := status.Convert(err).Proto()
	if code := codes.Code(st.Code); code == codes.Unknown || code == codes.Internal || code == codes.DeadlineExceeded {
		st.Code = int32(codes.Aborted)
	}
	return status.ErrorProto(st)
}

// disableProxyBuffering tells an nginx proxy to forward each message at once. By default, nginx
// buffers the response until the stream ends.
func disableProxyBuffering(h http.Header) { h.Set("X-Accel-Buffering", "no") }

// connectError converts a gRPC status error to a Connect error with the same code, message and
// details. It returns nil for nil.
func connectError(err error) error {
	if err == nil {
		return nil
	}
	st := status.Convert(err)
	out := connect.NewError(connect.Code(st.Code()), errors.New(st.Message()))
	for _, d := range st.Details() {
		info, ok := d.(*errdetails.ErrorInfo)
		if !ok {
			continue
		}
		if detail, err := connect.NewErrorDetail(info); err == nil {
			out.AddDetail(detail)
		}
		if ms, err := strconv.Atoi(info.GetMetadata()[hizov1.InfoRetryAfter]); err == nil {
			out.Meta().Set("Retry-After", strconv.Itoa((ms+999)/1000))
		}
	}
	return out
}
