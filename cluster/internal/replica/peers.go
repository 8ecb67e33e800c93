package replica

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hizo/hizo/cluster/peerpb"
)

// PeerClients keeps one gRPC connection to each member that this node has called. Connections are
// dialed by member ID rather than by address, so that the transport knows which key to expect.
type PeerClients struct {
	transport Transport
	mu        sync.Mutex
	conns     map[string]*grpc.ClientConn
}

func newPeerClients(t Transport) *PeerClients {
	return &PeerClients{transport: t, conns: make(map[string]*grpc.ClientConn)}
}

// Client returns a client for calls to a member. If the member cannot be reached, the calls fail.
func (p *PeerClients) Client(id string) peerpb.PeersClient {
	conn, err := p.conn(id)
	if err != nil {
		return peerpb.NewPeersClient(failingConn{err})
	}
	return peerpb.NewPeersClient(conn)
}

func (p *PeerClients) conn(id string) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if conn := p.conns[id]; conn != nil {
		return conn, nil
	}
	conn, err := grpc.NewClient("passthrough:///"+id,
		DialOptions(p.transport, func(ctx context.Context, _ string) (net.Conn, error) {
			return p.transport.DialPeer(ctx, id)
		})...)
	if err != nil {
		return nil, err
	}
	p.conns[id] = conn
	return conn, nil
}

// Warm connects to members in advance, so that this node can call them without delay if it becomes
// leader. Connecting is slow, because each TLS handshake needs an HSM signature at both ends.
func (p *PeerClients) Warm(self string, ids []string) {
	for _, id := range ids {
		if id == self {
			continue
		}
		if conn, err := p.conn(id); err == nil {
			conn.Connect() // no-op if already connected
		}
	}
}

func (p *PeerClients) Drop(id string) {
	p.mu.Lock()
	conn := p.conns[id]
	delete(p.conns, id)
	p.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
}

func (p *PeerClients) close() {
	p.mu.Lock()
	conns := p.conns
	p.conns = make(map[string]*grpc.ClientConn)
	p.mu.Unlock()
	for _, conn := range conns {
		_ = conn.Close()
	}
}

const MaxPeerMessage = 2 << 20

func DialOptions(t Transport, dial func(context.Context, string) (net.Conn, error)) []grpc.DialOption {
	retry := backoff.DefaultConfig
	retry.BaseDelay, retry.MaxDelay = 100*time.Millisecond, time.Second
	return []grpc.DialOption{
		grpc.WithTransportCredentials(t.Credentials()),
		grpc.WithContextDialer(dial),
		// Use fixed flow-control windows. With dynamic windows, gRPC sends a ping after each
		// response to estimate the bandwidth.
		grpc.WithStaticStreamWindowSize(MaxPeerMessage), grpc.WithStaticConnWindowSize(MaxPeerMessage),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: 2 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxPeerMessage), grpc.MaxCallSendMsgSize(MaxPeerMessage)),
		grpc.WithDisableServiceConfig(),
		grpc.WithIdleTimeout(0),
	}
}

// failingConn is a gRPC connection on which every call fails.
type failingConn struct{ err error }

func (u failingConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return u.err
}

func (u failingConn) NewStream(
	context.Context, *grpc.StreamDesc, string, ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return nil, u.err
}

// codeDiskFull is the gRPC status code that represents ErrDiskFull in RPCs between nodes. No other
// error uses this code.
const codeDiskFull = codes.DataLoss

// ToStatusError converts an error to a gRPC status. FromStatusError reverses that on the calling
// node.
func ToStatusError(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	var notLeader *NotLeaderError
	var unknown *UnknownOutcomeError
	code := codes.Internal
	switch {
	case errors.Is(err, ErrNotAllowed):
		code = codes.PermissionDenied
	case errors.As(err, &notLeader):
		code = codes.FailedPrecondition
	case errors.As(err, &unknown):
		code = codes.Aborted
	case errors.Is(err, ErrSealed), errors.Is(err, ErrNotInitialized), errors.Is(err, ErrShutdown), errors.Is(err,
		ErrClockSkew):
		code = codes.Unavailable
	case errors.Is(err, ErrOverloaded):
		code = codes.ResourceExhausted
	case errors.Is(err, ErrDiskFull):
		code = codeDiskFull
	case errors.Is(err, ErrJoinToken):
		code = codes.Unauthenticated
	case errors.Is(err, ErrTooOld):
		code = codes.OutOfRange
	case errors.Is(err, context.DeadlineExceeded):
		code = codes.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		code = codes.Canceled
	}
	return status.Error(code, err.Error())
}

func FromStatusError(err error) error {
	if err == nil {
		return nil
	}
	st, ok := status.FromError(err)
	if !ok {
		return err
	}
	text := st.Message()
	switch st.Code() {
	case codes.PermissionDenied:
		return &RemoteError{text, ErrNotAllowed}
	case codes.FailedPrecondition:
		return &RemoteError{text, &NotLeaderError{}}
	case codes.Aborted:
		return &UnknownOutcomeError{Err: errors.New(text)}
	case codes.ResourceExhausted:
		return &RemoteError{text, ErrOverloaded}
	case codeDiskFull:
		return &RemoteError{text, ErrDiskFull}
	case codes.Unauthenticated:
		return &RemoteError{text, ErrJoinToken}
	case codes.OutOfRange:
		return &RemoteError{text, ErrTooOld}
	}
	return fmt.Errorf("%s: %s", st.Code(), text)
}

// RemoteError carries the called node's message, and wraps the error that corresponds to its status
// code.
type RemoteError struct {
	text string
	is   error
}

func (e *RemoteError) Error() string { return e.text }
func (e *RemoteError) Unwrap() error { return e.is }
