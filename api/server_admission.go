package api

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/tap"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/transport/limit"
)

// This file bounds what clients can make a node hold before the gate looks at their calls: connections, calls, and
// processor time. Every place has an end, and clients that have logged in lately have places that strangers can't take.

// crowds are the places of clients without a login. Each kind of call has its own, so a flood of logins keeps nobody from unsealing.
type crowds struct {
	connections *limit.Places
	strangers   *limit.Places // calls that no other line names
	ceremonies  *limit.Places // what operators need to initialise and unseal
	health      *limit.Places // for load balancers and probes, with a login or without

	work    *limit.Budget // for connections, bytes and calls
	guesses *limit.Budget // for passwords, on its own: somebody who mistypes keeps the connection
}

func newCrowds(l *Limits, known *limit.Regulars) crowds {
	return crowds{
		connections: limit.NewPlaces(l.Connections, known), strangers: limit.NewPlaces(l.Strangers, known),
		ceremonies: limit.NewPlaces(l.Ceremonies, known), health: limit.NewPlaces(l.Health, known),
		work: limit.NewBudget(l.Credit, known), guesses: limit.NewBudget(l.Credit, known),
	}
}

// of returns the places for a method.
func (c *crowds) of(method string) *limit.Places {
	switch method {
	case hizov1.ClusterService_Init_FullMethodName, hizov1.ClusterService_Status_FullMethodName, hizov1.ClusterService_Unseal_FullMethodName,
		hizov1.ClusterService_ApproveAccess_FullMethodName:
		return c.ceremonies
	}
	if strings.HasPrefix(method, "/grpc.health.v1.Health/") {
		return c.health
	}
	return c.strangers
}

// admission is what a call holds until its message has arrived, and without a login until its end.
type admission struct {
	client  limit.Client
	bytes   *limit.Pool // for a large message
	unread  *limit.Pool // for an answer that the client does not read
	place   *limit.Place
	stop    func(why string) func() // makes a function that ends the call and counts it
	timer   *time.Timer             // ends the call
	unwatch func() bool             // saves the goroutine that would give the place back when a gRPC call ends
	known   bool                    // the cluster has the token of the call
	stays   bool                    // the call may last for as long as its connection
	brief   bool                    // it ends at once unless an operator makes it
	errand  bool                    // its time has begun
}

type admissionKey struct{}

// callSize is what a call takes of the memory for incoming messages before its message has arrived: headers, and a goroutine.
const callSize = 16 << 10

// admitGRPC admits a call that may end without ever reaching its handler.
func (s *Server) admitGRPC(stream context.Context, call *tap.Info) (context.Context, error) {
	ctx, a, err := s.admit(stream, call.FullMethodName, call.Header, func() {})
	if err == nil {
		a.unwatch = context.AfterFunc(stream, a.leave) // at the latest with the stream
	}
	return ctx, err
}

// admit runs when the headers of a call have arrived, before its message is read. A client may announce a message and never send it.
// To end the call, the admission cancels the context and then calls interrupt, which must not block. The caller must call leave.
func (s *Server) admit(ctx context.Context, method string, md metadata.MD, interrupt func()) (context.Context, *admission, error) {
	ctx, principal := s.gate.ReadToken(ctx, md[hizov1.MetaAuthorization])
	addr, places := gate.ClientAddr(ctx), s.crowds.of(method)
	if principal != "" {
		s.regulars.Add(addr)
	} else {
		s.crowds.work.Charge(addr, limit.CostCall) // above the budget, the next read ends the connection
	}
	ctx, end := context.WithCancelCause(ctx)
	refuse := func(why string) *apierror.Error {
		s.gate.CountRefused(addr, principal, why)
		e := apierror.Newf(hizov1.ReasonOverloaded, "%s: try again later", why)
		end(e)
		interrupt()
		return e
	}
	stop := func(why string) func() { return func() { refuse(why) } }
	a := &admission{client: limit.Network(addr), bytes: s.strangersIncoming, unread: s.strangersUnread, stop: stop, stays: places == s.crowds.health}
	a.brief = places == s.crowds.ceremonies
	var ok bool
	if principal != "" && !a.stays && !strings.HasPrefix(method, "/grpc.reflection.") { // whose streams have no other end
		a.known, a.client, a.bytes, a.unread = true, limit.Principal(principal), s.incoming, s.unread
		a.place, ok = s.incoming.Take(a.client, callSize, stop(gate.TooManyCalls))
	} else {
		a.place, ok = places.Take(addr, stop(gate.TooManyCalls))
	}
	if !ok {
		return nil, nil, refuse(gate.TooManyCalls).GRPCStatus().Err()
	}
	a.timer = time.AfterFunc(s.limits.Arrival, stop(gate.TooLate))
	return context.WithValue(ctx, admissionKey{}, a), a, nil
}

func (a *admission) leave() {
	a.timer.Stop()
	a.place.Leave()
}

// arrived runs when the message of a call has arrived. Only calls of strangers hold their place for longer, and not for ever.
func (s *Server) arrived(a *admission) {
	switch {
	case a.known:
		if a.unwatch != nil {
			a.unwatch()
		}
		a.leave()
	case a.stays:
		a.timer.Stop()
	case !a.errand: // further messages of the call give it no more time
		a.errand = true
		a.timer.Reset(s.limits.Errand)
		if a.brief {
			a.place.Leave() // so that no newcomer ends the call of an operator
		}
	}
}

// vouched runs when the gate has found a valid token that was unknown before. The node may have learnt of the login just now.
func (s *Server) vouched(ctx context.Context) {
	if a, ok := ctx.Value(admissionKey{}).(*admission); ok && !a.stays {
		s.regulars.Add(gate.ClientAddr(ctx))
		a.leave()
	}
}
