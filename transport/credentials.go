package transport

import (
	"context"
	"errors"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// AuthInfo tells gRPC handlers which node is at the other end of a stream.
type AuthInfo struct {
	credentials.CommonAuthInfo
	Peer Peer
}

// AuthType implements credentials.AuthInfo.
func (AuthInfo) AuthType() string { return "hizo-pinned-key" }

// PeerOf returns the node that made a gRPC call, given the handler's context. The `ok` result is
// false if the call did not arrive through a Mux. For a call on a join stream (see Joiners), only
// Peer.Key is set.
func (*Mux) PeerOf(ctx context.Context) (p Peer, ok bool) {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return Peer{}, false
	}
	info, ok := from.AuthInfo.(AuthInfo)
	return info.Peer, ok
}

// Credentials returns gRPC transport credentials for *Stream connections, which have already
// completed their TLS handshake. Any other connection is rejected, so that using the wrong dialer
// or listener cannot expose plaintext.
func (*Mux) Credentials() credentials.TransportCredentials { return streamCredentials{} }

type streamCredentials struct{}

var errNotStream = errors.New("this connection is not a stream of package transport: dial with Mux.DialPeer or Mux.DialJoin, serve Mux.Peers or Mux.Joiners")

func (streamCredentials) handshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	s, ok := conn.(*Stream)
	if !ok {
		return nil, nil, errNotStream
	}
	return s, AuthInfo{
		CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		Peer:           s.peer,
	}, nil
}

func (c streamCredentials) ClientHandshake(
	_ context.Context, _ string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return c.handshake(conn)
}

func (c streamCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c.handshake(conn)
}

func (streamCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "tls"}
}

func (c streamCredentials) Clone() credentials.TransportCredentials { return c }

func (streamCredentials) OverrideServerName(string) error { return nil }
