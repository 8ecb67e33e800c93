// Package unary sends one request of the Connect protocol over an HTTP/1.1 connection
// (https://connectrpc.com/docs/protocol).
package unary

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/hizo/hizo/transport/outbound"
)

// maxResponse is the maximum size of a response in bytes, as in gRPC.
const maxResponse = 4 << 20

// RoundTrip sends a request, and returns the response and its body, which is limited to 4 MiB. The
// `silence` argument is an idle timeout: RoundTrip fails if the server sends nothing for that long.
// Interim (1xx) responses reset the timeout.
func RoundTrip(conn net.Conn, req *http.Request, silence time.Duration) (*http.Response, []byte, error) {
	// Buffer the request, so that the headers and the body are sent in one TLS record.
	var out bytes.Buffer
	defer func() { clear(out.Bytes()) }()
	if err := req.Write(&out); err != nil {
		return nil, nil, err
	}
	if _, err := conn.Write(out.Bytes()); err != nil {
		return nil, nil, err
	}
	in := bufio.NewReader(outbound.LimitConn(idleTimeoutConn{conn, silence}, 2*maxResponse))
	resp, err := http.ReadResponse(in, req)
	for err == nil && resp.StatusCode == http.StatusContinue { // the node is still working
		_ = resp.Body.Close()
		resp, err = http.ReadResponse(in, req)
	}
	if err != nil {
		return nil, nil, err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(http.MaxBytesReader(nil, resp.Body, maxResponse))
	return resp, data, err
}

// idleTimeoutConn is a connection whose reads fail if no data arrives within the timeout.
type idleTimeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (r idleTimeoutConn) Read(p []byte) (int, error) {
	_ = r.SetReadDeadline(time.Now().Add(r.timeout))
	return r.Conn.Read(p)
}

// StatusOf converts an error response of the Connect protocol to a gRPC status error.
func StatusOf(resp *http.Response, body []byte) error {
	var e struct {
		Code, Message string
		Details       []struct{ Type, Value string }
	}
	if json.Unmarshal(body, &e) != nil {
		return status.Errorf(codes.Unknown, "unexpected HTTP status %s", resp.Status)
	}
	s := &spb.Status{Code: int32(codes.Unknown), Message: e.Message}
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		if strings.EqualFold(code.String(), strings.ReplaceAll(e.Code, "_", "")) {
			s.Code = int32(code)
		}
	}
	for _, d := range e.Details {
		if value, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(d.Value, "=")); err == nil {
			s.Details = append(s.Details, &anypb.Any{TypeUrl: "type.googleapis.com/" + d.Type, Value: value})
		}
	}
	return status.ErrorProto(s)
}
