package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/client/internal/unary"
	"github.com/hizo/hizo/api/hizov1"
)

// A job that makes only one call uses the Connect protocol over HTTP/1.1 instead of gRPC
// (https://connectrpc.com/docs/protocol). This saves one round trip, because a gRPC client first
// waits for the server's HTTP/2 settings.

// isOnlyCall reports whether the client will probably send no further request after this one.
func isOnlyCall(request any) bool {
	start, ok := request.(*hizov1.StartRequest)
	return ok && !start.GetIssueToken()
}

// httpConn is an HTTP/1.1 connection that belongs to one call.
type httpConn struct {
	open  context.Context // canceled when the connection is closed or unusable
	close context.CancelFunc

	connected chan struct{} // closed after the handshake, even if it failed
	tls       *tls.Conn     // nil if connecting failed; set before the `connected` channel is closed
}

// httpConnTo returns the call's connection to addr. If there is none, it creates a connection that
// dials in the background.
func (k *call) httpConnTo(addr string) *conn {
	if n := k.httpConns[addr]; n != nil && n.http.open.Err() == nil {
		return n
	}
	h := &httpConn{connected: make(chan struct{})}
	h.open, h.close = context.WithCancel(context.Background())
	n := &conn{addr: addr, http: h}
	k.httpConns[addr] = n
	go func() {
		defer close(h.connected)
		raw, err := k.c.dial(h.open, addr)
		if err == nil {
			context.AfterFunc(h.open, func() { _ = raw.Close() })
			config := k.c.tls.Clone()
			config.NextProtos = []string{hizov1.JobProtocol, "http/1.1"} // jobs get interim responses
			secure := tls.Client(k.c.beginHandshake(n, raw), config)
			err = secure.Handshake()
			if n.endHandshake(raw, secure.ConnectionState(), err); err == nil {
				h.tls = secure
				return
			}
		}
		n.recordFailure(err)
		h.close()
	}()
	return n
}

// closeHTTPConns closes the connections that belong to the call.
func (k *call) closeHTTPConns() {
	for _, n := range k.httpConns {
		n.http.close()
	}
}

// invoke sends one request with the outgoing gRPC metadata of ctx. The `silence` argument is an
// idle timeout: invoke fails if the node sends nothing for that long. All errors are gRPC status
// errors.
func (h *httpConn) invoke(
	ctx context.Context, silence time.Duration, agent, method string, args, reply any,
) (metadata.MD, error) {
	body, err := proto.Marshal(args.(proto.Message))
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	defer clear(body) // the body contains a credential
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+hizov1.ServerName+method,
		bytes.NewReader(body))
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	for key, values := range md {
		req.Header[http.CanonicalHeaderKey(key)] = values
	}
	req.Header.Set("Content-Type", "application/proto")
	req.Header.Set("User-Agent", agent)
	if deadline, ok := ctx.Deadline(); ok {
		req.Header.Set("Connect-Timeout-Ms", strconv.FormatInt(max(1, time.Until(deadline).Milliseconds()), 10))
	}
	defer context.AfterFunc(ctx, h.close)()
	resp, data, err := unary.RoundTrip(h.tls, req, silence)
	if err != nil || resp.Close {
		h.close()
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, status.FromContextError(ctx.Err()).Err()
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	header := metadata.MD{hizov1.MetaNotice: resp.Header.Values(hizov1.MetaNotice)}
	if resp.StatusCode != http.StatusOK {
		return header, unary.StatusOf(resp, data)
	}
	if proto.Unmarshal(data, reply.(proto.Message)) != nil {
		return header, status.Error(codes.Internal, "the response is malformed")
	}
	return header, nil
}
