package client

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/connectivity"
)

// stagger is how long to wait for a connection before another address is tried at the same time.
const stagger = 200 * time.Millisecond

// connect returns a connection to the chosen address, or to another address that connects first
// (Happy Eyeballs, RFC 8305, section 5). This avoids waiting for a powered-off machine, which drops
// packets silently. The slower dials continue in the background, because their nodes may just be
// far away. If such a node turns out to be the leader, the call uses its connection later.
//
// connect sets k.current to the address that the returned connection or error belongs to.
func (k *call) connect(ctx context.Context, stream bool) (*conn, error) {
	first, err := k.c.conn(k.current, stream)
	if err != nil {
		return nil, err
	}
	if first.grpc.GetState() == connectivity.Ready {
		return first, nil
	}
	race, stop := context.WithTimeout(ctx, k.c.cfg.AttemptTimeout)
	defer stop()
	type result struct {
		*conn
		err error
	}
	results := make(chan result)
	begin := func(n *conn) {
		err := n.ready(race)
		select {
		case results <- result{n, err}:
		case <-race.Done():
			k.c.release(n)
		}
	}
	begun := []string{first.addr}
	go begin(first)
	next := time.NewTicker(stagger)
	defer next.Stop()
	for {
		select {
		case r := <-results:
			k.current = r.addr
			for _, late := range begun {
				if late == r.addr {
					continue
				}
				delete(k.tried, late)
				if r.err == nil {
					k.c.suspend(late)
				}
			}
			if r.err != nil {
				k.c.drop(r.conn)
				k.c.release(r.conn)
				return nil, r.err
			}
			return r.conn, nil
		case <-race.Done():
			return nil, first.connectError(errSlow)
		case <-next.C:
			addr := k.choose()
			// No other address is left to dial. Stop waiting, so that the call goes back to the
			// nodes that did respond. They may know a new leader by now.
			if addr == "" && k.responded {
				return nil, &ConnectError{Addr: k.current, Err: errSlow}
			}
			if addr == "" {
				continue
			}
			n, err := k.c.conn(addr, stream)
			if err != nil {
				return nil, err
			}
			k.tried[addr] = true
			begun = append(begun, addr)
			go begin(n)
		}
	}
}

// noteNewLeader checks whether monitorAttempt canceled the attempt because it found a new leader.
// If so, it stores that leader's address in k.found.
func (k *call) noteNewLeader(ctx context.Context) {
	if moved, ok := errors.AsType[*movedError](context.Cause(ctx)); ok {
		k.found = moved.to
	}
}
