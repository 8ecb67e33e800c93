package transport

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// nodeAddr is a node ID as a net.Addr. The Raft configuration holds node IDs instead of network
// addresses. That lets Dial look up a node's pinned key by ID, and lets a node change its address.
type nodeAddr string

func (nodeAddr) Network() string  { return "hizo" }
func (a nodeAddr) String() string { return string(a) }

type raftLayer struct {
	*acceptQueue
	m *Mux
}

var _ raft.StreamLayer = raftLayer{}

// Raft returns the stream layer for a raft.NetworkTransport. Closing it closes only Raft's streams.
func (m *Mux) Raft() raft.StreamLayer { return raftLayer{acceptQueue: m.raft, m: m} }

// Dial returns a Raft stream to the node whose ID is given as the address. It uses a spare stream
// if there is one (see Mux.Warm and Mux.keepLate).
func (r raftLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	select {
	case <-r.done:
		return nil, net.ErrClosed
	default:
	}
	again := func() (net.Conn, error) {
		for i := range r.m.warm {
			if s := r.m.warm[i].take(string(address)); s != nil {
				return s, nil
			}
		}
		ctx := r.m.ctx
		if timeout > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, timeout)
			defer cancel()
		}
		return asConn(r.m.dialMember(ctx, string(address), protoRaft))
	}
	conn, err := again()
	if err != nil {
		return nil, err
	}
	p := newPooled(conn, again)
	p.keepLate = r.m.keepLate
	return p, nil
}

// skipResponse reads exactly one response of a raft.NetworkTransport and discards it. A response
// is two MessagePack values: an error text and a struct (hashicorp/raft, net_transport.go,
// decodeResponse).
func skipResponse(r io.Reader) error {
	const maxResponse = 64 << 10
	dec := codec.NewDecoder(io.LimitReader(r, maxResponse), &codec.MsgpackHandle{})
	if err := dec.Decode(new(string)); err != nil {
		return err
	}
	return dec.Decode(new(struct{}))
}
