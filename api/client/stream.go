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

	"github.com/hizo/hizo/api/hizov1"
)

// NewStream implements grpc.ClientConnInterface for calls with one request and a stream of answers. Until the first answer,
// failed attempts are repeated at other nodes, as for other calls. If the stream breaks later, it ends with an error, and the
// caller continues after the last answer.
func (c *Client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if desc.ClientStreams {
		return nil, status.Error(codes.Unimplemented, "streams of requests are not part of this API")
	}
	return &stream{c: c, ctx: ctx, desc: desc, opts: opts, call: c.newCall(ctx, method)}, nil
}

// stream opens the real stream when the first answer is requested. Only one goroutine may receive, as with any
// grpc.ClientStream.
type stream struct {
	c    *Client
	ctx  context.Context
	desc *grpc.StreamDesc
	opts []grpc.CallOption
	call *call

	request any
	inner   grpc.ClientStream
	begun   bool // the first answer has arrived
	done    error
	attempt context.Context // of inner
	opened  time.Time       // when inner was opened
	trust   func()          // stops lookout; called at the first answer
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
		s.trust()
		if !s.begun {
			header, _ := s.inner.Header() // has arrived by now, or never will
			s.c.notice(header)
		}
		switch {
		case err == nil:
			if !s.begun {
				s.begun = true
				s.arrived()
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
		s.call.movedBy(s.attempt)
		if time.Since(s.opened) > s.c.cfg.AttemptTimeout { // the stream was open for a while, so the search for a node starts anew
			s.call.started = time.Now()
		}
		if err := s.call.failed(s.ctx, true, err); err != nil {
			s.done = err
			return err
		}
	}
}

// open tries nodes until one has accepted the request, for at most Config.Timeout. The stream itself may last longer.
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
		if err := s.call.failed(limit, sent, err); err != nil {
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
	context.AfterFunc(inner.Context(), func() { // when the stream has ended for any reason
		giveUp(nil)
		s.c.release(n)
	})
	if err := inner.SendMsg(s.request); err != nil && !errors.Is(err, io.EOF) { // for EOF, RecvMsg returns the reason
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
	watched, trust := context.WithCancel(out)
	s.inner, s.attempt, s.opened, s.trust = inner, out, time.Now(), trust
	s.lookout(watched, n, giveUp)
	return true, nil
}

// lookout looks for another leader, as for other calls. If any node can answer, it only gives up a node that hangs.
func (s *stream) lookout(ctx context.Context, n *conn, giveUp context.CancelCauseFunc) {
	if s.call.place == nil {
		s.c.lookout(ctx, n, giveUp)
		return
	}
	time.AfterFunc(s.c.cfg.SuspectAfter, func() {
		check, cancel := context.WithTimeout(ctx, s.c.cfg.SuspectAfter)
		defer cancel()
		if _, alive := s.c.serving(check, n.addr, hizov1.HealthLive); !alive && ctx.Err() == nil {
			giveUp(errors.New("the node hangs"))
		}
	})
}

// arrived notes which node has answered.
func (s *stream) arrived() {
	s.call.back(s.call.current)
	if s.call.place != nil {
		s.call.place.set(s.call.current)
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
