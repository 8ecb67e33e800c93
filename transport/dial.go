package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"
)

// DialPeer opens a stream for RPCs to a member. The Directory supplies the member's current address
// and its pinned key. DialPeer returns ErrNotMember if the Directory has no member with that ID,
// and otherwise the same errors as DialJoin.
func (m *Mux) DialPeer(ctx context.Context, id string) (net.Conn, error) {
	return asConn(m.dialMember(ctx, id, protoPeer))
}

// DialJoin opens a join stream, the only kind of stream that a non-member may open. The node at
// addr must authenticate with the key that has the given fingerprint.
//
// The dial times out after Config.HandshakeTimeout. DialJoin returns ErrWrongKey, ErrRejected,
// ErrProtocol, the context's error, or a network or TLS error.
func (m *Mux) DialJoin(ctx context.Context, addr string, want [32]byte) (net.Conn, error) {
	return asConn(m.dial(ctx, Peer{Addr: addr, Key: want}, protoJoin))
}

// asConn converts the result of a dial to a net.Conn. On error, it returns a nil interface instead
// of an interface that holds a nil *Stream.
func asConn(s *Stream, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (m *Mux) dialMember(ctx context.Context, id, proto string) (*Stream, error) {
	peer, ok := m.cfg.Directory.Peer(id)
	if !ok {
		return nil, fmt.Errorf("dial %q: %w", id, ErrNotMember)
	}
	peer.ID = id
	s, err := m.dial(ctx, peer, proto)
	if err != nil {
		if errors.Is(err, ErrWrongKey) {
			m.lastIP.Delete(id) // another node may have the address now
		}
		return nil, err
	}
	// Look the member up again, in case it was removed during the dial. If the member is removed
	// later, Mux.Drop closes the stream.
	if again, ok := m.cfg.Directory.Peer(id); !ok || again.Key != peer.Key {
		s.abort()
		return nil, fmt.Errorf("dial %q: %w", id, ErrNotMember)
	}
	m.members.Add(addrOf(s))
	m.lastIP.Store(id, addrOf(s))
	return s, nil
}

// dial opens a stream, adds it to the Mux's open streams, and waits until the other node has
// accepted it.
func (m *Mux) dial(ctx context.Context, peer Peer, proto string) (*Stream, error) {
	fail := func(err error) (*Stream, error) {
		name := peer.ID
		if name == "" {
			name = "node"
		}
		return nil, fmt.Errorf("dial %s at %s: %w", name, peer.Addr, err)
	}
	if peer.Key == ([32]byte{}) {
		return fail(ErrWrongKey)
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.HandshakeTimeout)
	defer cancel()
	// Cancel the dial if the Mux is closed.
	defer context.AfterFunc(m.ctx, cancel)()

	conn, err := m.connect(ctx, peer)
	if err != nil {
		return fail(err)
	}
	cert := m.cert
	cert.PrivateKey = m.signer.WithContext(ctx)
	tc := tls.Client(conn, &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{cert},
		NextProtos:   []string{proto},
		// Nodes have no CA. VerifyConnection checks the pinned key instead of the chain, name and
		// dates.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			key, err := serverKey(state)
			if err != nil {
				return err
			}
			if key != peer.Key {
				return fmt.Errorf("got key %s, pinned is %s: %w", shortFingerprint(key), shortFingerprint(peer.Key),
					ErrWrongKey)
			}
			if state.NegotiatedProtocol != proto {
				return ErrProtocol
			}
			return nil
		},
	})
	if err := tc.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return fail(err)
	}
	s := &Stream{Conn: tc, peer: peer, proto: proto, registry: &m.streams}
	if err := m.streams.add(s); err != nil {
		s.abort()
		return fail(err)
	}
	if err := m.awaitAdmission(ctx, s); err != nil {
		s.abort()
		return fail(err)
	}
	return s, nil
}

func (m *Mux) awaitAdmission(ctx context.Context, s *Stream) error {
	stop := context.AfterFunc(ctx, func() { _ = s.SetReadDeadline(time.Unix(1, 0)) })
	err := m.readAdmission(s)
	if !stop() {
		return context.Cause(ctx)
	}
	return err
}
