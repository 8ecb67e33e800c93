package client

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// NewStream implements grpc.ClientConnInterface for server-streaming calls. It returns a
// codes.Unimplemented error for client streams.
//
// The first RecvMsg sends the request. It retries at other nodes, and returns the same errors as
// Invoke. Config.Timeout bounds the search for a node, not the stream. If the stream breaks after
// its first response, RecvMsg returns an *Error, and it is up to the caller to resume.
func (c *Client) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if desc.ClientStreams {
		return nil, status.Error(codes.Unimplemented, "streams of requests are not part of this API")
	}
	return &stream{c: c, ctx: ctx, desc: desc, opts: opts, call: c.newCall(ctx, method)}, nil
}

// stream is a grpc.ClientStream that opens the underlying gRPC stream only at the first RecvMsg.
// Only one goroutine may receive, as with any grpc.ClientStream.
type stream struct {
	c    *Client
	ctx  context.Context
	desc *grpc.StreamDesc
	opts []grpc.CallOption
	call *call

	request any
	inner   grpc.ClientStream
	begun   bool // the first response has arrived
	done    error
	attempt context.Context // context of the inner stream
	opened  time.Time       // when the inner stream was opened
	// stopMonitor stops checking whether the node hangs. It is called when the first response
	// arrives.
	stopMonitor func()
}

func (s *stream) SendMsg(m any) error { s.request = m; return nil }
func (s *stream) CloseSend() error    { return nil }

func (s *stream) RecvMsg(m any) error {
	if s.done != nil {
		return s.done
	}
	for {
		if s.inner == nil {
			if err := s.open(); err != nil {
				s.done = err
				return err
			}
		}
		err := s.inner.RecvMsg(m)
		s.stopMonitor()
		if !s.begun {
			header, _ := s.inner.Header() // does not block: the header has arrived by now, or never will
			s.c.notice(header)
		}
		switch {
		case err == nil:
			if !s.begun {
				s.begun = true
				s.recordNode()
			}
			return nil
		case errors.Is(err, io.EOF):
			s.done = io.EOF
			return io.EOF
		case s.begun:
			e := fromStatus(err, "")
			e.cause = s.ctx.Err()
			s.done = e
			return e
		}
		s.inner = nil
		s.call.noteNewLeader(s.attempt)
		// If the stream stayed open for a while before it failed, restart the timeout for finding a
		// node.
		if time.Since(s.opened) > s.c.cfg.ConnectTimeout {
			s.call.started = time.Now()
		}
		if err := s.call.handleFailure(s.ctx, true, err); err != nil {
			s.done = err
			return err
		}
	}
}

// open tries nodes until one has accepted the request, for at most Config.Timeout. The stream
// itself may last longer.
func (s *stream) open() error {
	limit, cancel := context.WithDeadline(s.ctx, s.call.started.Add(s.c.cfg.Timeout))
	defer cancel()
	for {
		if err := s.call.next(limit); err != nil {
			return err
		}
		sent, err := s.try(limit)
		if err == nil {
			return nil
		}
		if s.call.awaitTurn(s.ctx) {
			s.call.started = time.Now()
			limit, cancel = context.WithTimeout(s.ctx, s.c.cfg.Timeout)
			defer cancel()
		}
		if err := s.call.handleFailure(limit, sent, err); err != nil {
			return err
		}
	}
}

func (s *stream) try(limit context.Context) (sent bool, err error) {
	out, err := s.call.outgoing(s.ctx)
	if err != nil {
		return false, err
	}
	n, err := s.call.connect(limit, true)
	if err != nil {
		return false, err
	}
	out, giveUp := context.WithCancelCause(out)
	inner, err := n.grpc.NewStream(out, s.desc, s.call.method, s.opts...)
	if err != nil {
		giveUp(nil)
		s.c.release(n)
		return true, err
	}
	context.AfterFunc(inner.Context(), func() { // runs when the stream ends for any reason
		giveUp(nil)
		s.c.release(n)
	})
	if err := inner.SendMsg(s.request); err != nil && !errors.Is(err, io.EOF) { // after io.EOF, RecvMsg returns the actual error
		giveUp(nil)
		if bad := unsendable(s.request, err); bad != nil {
			return false, bad
		}
		return true, err
	}
	if err := inner.CloseSend(); err != nil {
		giveUp(nil)
		return true, err
	}
	watched, stopMonitor := context.WithCancel(out)
	s.inner, s.attempt, s.opened, s.stopMonitor = inner, out, time.Now(), stopMonitor
	s.call.monitorAttempt(watched, n, giveUp)
	return true, nil
}

// recordNode records which node has responded.
func (s *stream) recordNode() {
	s.call.markResponsive(s.call.current)
	if s.call.affinity != nil {
		s.call.affinity.at = s.call.current
	} else {
		s.c.setLeader(s.call.current)
	}
}

func (s *stream) Header() (metadata.MD, error) {
	if s.inner == nil {
		return nil, nil
	}
	return s.inner.Header()
}

func (s *stream) Trailer() metadata.MD {
	if s.inner == nil {
		return nil
	}
	return s.inner.Trailer()
}

func (s *stream) Context() context.Context { return s.ctx }
