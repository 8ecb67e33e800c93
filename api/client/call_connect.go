package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// stagger is how long to wait for a connection before another address is tried at the same time.
const stagger = 200 * time.Millisecond

// connect dials k.current, and also dials other addresses if that takes too long (Happy Eyeballs,
// RFC 8305, section 5). It returns the first connection that succeeds. The other dials continue in
// the background, because one of them may reach the leader.
//
// connect sets k.current to the address that the returned connection or error belongs to.
func (k *call) connect(ctx context.Context, stream bool) (*conn, error) {
	first, err := k.connTo(k.current, stream)
	if err != nil {
		return nil, err
	}
	if first.isReady() {
		return first, nil
	}
	race, stop := context.WithTimeout(ctx, k.c.cfg.ConnectTimeout)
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
	begun := []*conn{first}
	go begin(first)
	next, silent := time.NewTicker(stagger), k.c.newSilence(stagger)
	defer next.Stop()
	for {
		select {
		case r := <-results:
			k.current = r.addr
			for _, late := range begun {
				if late.addr == r.addr {
					continue
				}
				delete(k.tried, late.addr)
				if r.err == nil && !late.isQueued() {
					k.c.suspend(late.addr)
				}
			}
			if r.err != nil {
				k.c.drop(r.conn)
				k.c.release(r.conn)
				return nil, r.err
			}
			return r.conn, nil
		case <-race.Done():
			if silent.isOwnFault() {
				k.found = first.addr // the dial continues, so the next attempt resumes it
			}
			return nil, cmp.Or(k.stayIfQueued(begun), first.connectError(errSlow))
		case <-next.C:
			excused := !slices.ContainsFunc(begun, (*conn).isQueued) && silent.isOwnFault()
			if err := k.stayIfQueued(begun); err != nil {
				return nil, err
			}
			if excused || slices.ContainsFunc(begun, (*conn).isReady) {
				next.Reset(stagger)
				continue
			}
			addr := k.choose()
			// No other address is left to dial. Stop waiting, so that the call goes back to the
			// nodes that did respond. They may know a new leader by now.
			if addr == "" && k.responded {
				return nil, &ConnectError{Addr: k.current, Err: errSlow}
			}
			if addr == "" {
				continue
			}
			n, err := k.connTo(addr, stream)
			if err != nil {
				return nil, err
			}
			k.tried[addr] = true
			begun = append(begun, n)
			go begin(n)
		}
	}
}

// connTo returns the connection that the call uses for addr. The caller must release it.
func (k *call) connTo(addr string, stream bool) (*conn, error) {
	if k.httpConns != nil {
		return k.httpConnTo(addr), nil
	}
	return k.c.conn(addr, stream)
}

// noteNewLeader checks whether monitorAttempt canceled the attempt because it found another node.
// If so, it stores that node's address in k.found.
func (k *call) noteNewLeader(ctx context.Context) {
	if moved, ok := errors.AsType[*movedError](context.Cause(ctx)); ok {
		k.found = moved.to
	}
}
