package transport

import (
	"cmp"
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
// The dial times out after Config.HandshakeTimeout, or later if only the other node's seal is slow.
// DialJoin returns ErrWrongKey, ErrRejected, ErrProtocol, the context's error, or a network or TLS
// error.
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

// admissionFactor times Config.HandshakeTimeout is how long the called node's seal can take to
// confirm a stream. The caller is authenticated by then.
const admissionFactor = 4

// dialKey identifies the dials whose streams are interchangeable.
type dialKey struct {
	peer  Peer
	proto string
}

// sharedDial is a dial in progress. One of the callers that wait for it gets its stream.
type sharedDial struct {
	stream chan *Stream
	done   chan struct{} // closed when the dial has failed, or its stream is taken or discarded
	err    error         // set before `done` is closed
}

// dial returns a new stream that the other node has accepted.
//
// A stream costs a signature from each node's seal, and a TPM makes only a few per second. If every
// retry began a new handshake, all would time out in the seals' queues. So only one dial per
// dialKey runs at a time, and its handshake continues when the caller gives up. The next caller
// takes it over.
func (m *Mux) dial(ctx context.Context, peer Peer, proto string) (*Stream, error) {
	fail := func(err error) (*Stream, error) {
		return nil, fmt.Errorf("dial %s at %s: %w", cmp.Or(peer.ID, "node"), peer.Addr, err)
	}
	if peer.Key == ([32]byte{}) {
		return fail(ErrWrongKey)
	}
	for key := (dialKey{peer, proto}); ; {
		stored, joined := m.dials.LoadOrStore(key, &sharedDial{stream: make(chan *Stream), done: make(chan struct{})})
		d := stored.(*sharedDial)
		if !joined {
			go m.runDial(ctx, key, d)
		}
		select {
		case s := <-d.stream:
			return s, nil
		case <-d.done:
			if !joined && d.err != nil {
				return fail(d.err)
			}
		case <-ctx.Done():
			return fail(context.Cause(ctx))
		}
	}
}

// runDial opens a stream, and offers it to the callers of dial for Config.HandshakeTimeout.
func (m *Mux) runDial(caller context.Context, key dialKey, d *sharedDial) {
	defer close(d.done)
	defer m.dials.Delete(key)
	var s *Stream
	if s, d.err = m.openStream(caller, key.peer, key.proto); d.err != nil {
		return
	}
	select {
	case d.stream <- s:
		return
	case <-time.After(m.cfg.HandshakeTimeout):
	case <-m.ctx.Done():
	}
	s.abort()
}

// openStream opens a stream, adds it to the Mux's open streams, and waits until the other node has
// accepted it. The caller's context can cancel it only until the TCP connection is open.
func (m *Mux) openStream(caller context.Context, peer Peer, proto string) (*Stream, error) {
	ctx, cancel := context.WithTimeout(m.ctx, m.cfg.HandshakeTimeout)
	defer cancel()
	detach := context.AfterFunc(caller, cancel)
	conn, err := m.connect(ctx, peer)
	if detach(); err != nil {
		return nil, err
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
		return nil, err
	}
	s := &Stream{Conn: tc, peer: peer, proto: proto, registry: &m.streams}
	if err := m.streams.add(s); err != nil {
		s.abort()
		return nil, err
	}
	if err := m.awaitAdmission(s); err != nil {
		s.abort()
		return nil, err
	}
	return s, nil
}

func (m *Mux) awaitAdmission(s *Stream) error {
	ctx, cancel := context.WithTimeout(m.ctx, admissionFactor*m.cfg.HandshakeTimeout)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = s.SetReadDeadline(time.Unix(1, 0)) })
	err := m.readAdmission(s)
	if !stop() {
		return context.Cause(ctx)
	}
	return err
}
