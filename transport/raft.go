package transport

import (
	"context"
	"net"
	"time"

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

// Dial returns a Raft stream to the node whose ID is given as the address. It uses a stream that
// Mux.Warm opened in advance, if there is one.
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
	return newPooled(conn, again), nil
}
