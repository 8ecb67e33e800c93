package gate

import (
	"context"
	"crypto/hmac"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hizo/hizo/crypto/keyring"
)

// Continuation returns a MAC that the client sends back when it requests the next page of a query.
// The MAC proves that the query was already audited. It is valid only for the given next-page
// request and the caller's token.
func (res *Result) Continuation(next proto.Message) ([]byte, error) {
	return continuationOf(res.View, res.Caller.TokenHash, next)
}

func continuationOf(v View, token [32]byte, request proto.Message) ([]byte, error) {
	body, err := proto.MarshalOptions{Deterministic: true}.Marshal(request)
	if err != nil {
		return nil, err
	}
	domain := "hizo/continuation/v1/" + string(proto.MessageName(request))
	return v.Keys.Fingerprint(v.Generation(keyring.Fingerprint), domain, slices.Concat(token[:], body))
}

// isContinuation reports whether mac is the caller's continuation for the request.
func (a *Attempt) isContinuation(request proto.Message, mac []byte) (bool, error) {
	want, err := continuationOf(a.View, a.Caller.TokenHash, request)
	return err == nil && hmac.Equal(want, mac), err
}

// Continue is like Do, for one page of a paginated query. The `continuation` argument is the MAC
// from Result.Continuation. If the MAC is valid, the query has already been audited, so only a
// denial is audited. Otherwise the page is audited as a new query.
//
// Continue overwrites c.Prepare. Call Recheck before returning the page. Do not use Continue for
// calls that return secret values.
func (g *Gate) Continue(ctx context.Context, c Call, request proto.Message, continuation []byte) (*Result, error) {
	c.Prepare = func(a *Attempt) (err error) {
		c.AuditDenialsOnly, err = a.isContinuation(request, continuation)
		return err
	}
	res, err := g.Do(ctx, &c)
	if err != nil || !c.AuditDenialsOnly {
		return res, err
	}
	// Confirm leadership, because a deposed leader may not know that the caller's permission has
	// been revoked.
	if err := g.node.VerifyLeader(ctx); err != nil {
		return nil, err
	}
	return res, nil
}

// ListRequest is the request for one page of a list that is audited only once.
type ListRequest interface {
	proto.Message
	GetAfter() string
	GetContinuation() []byte
}

// ReadPage is like Read, for one page of a list. If the request has a valid continuation from
// Result.PageContinuation, an earlier page has been audited, so only a denial is audited. Nothing
// is committed then, so `collect` must use Result.Now instead of Result.Time.
//
// Do not use ReadPage for calls that return secret values.
func ReadPage[T any](
	ctx context.Context, g *Gate, c *Call, req ListRequest, collect func(res *Result) (T, error),
) (T, error) {
	if len(req.GetContinuation()) == 0 {
		return Read(ctx, g, c, collect)
	}
	page := *c
	page.Prepare = func(a *Attempt) (err error) {
		page.AuditDenialsOnly, err = a.isContinuation(requestAfter(req, req.GetAfter()), req.GetContinuation())
		if err != nil || c.Prepare == nil {
			return err
		}
		return c.Prepare(a)
	}
	return Read(ctx, g, &page, func(res *Result) (none T, _ error) {
		if page.AuditDenialsOnly { // no commit has confirmed the leadership and the token's validity
			if err := g.node.VerifyLeader(ctx); err != nil {
				return none, err
			}
			if _, err := g.Recheck(ctx, res, c); err != nil {
				return none, err
			}
		}
		return collect(res)
	})
}

// PageContinuation returns the continuation for the page after the cursor `next`, or nil if `next`
// is empty.
func (res *Result) PageContinuation(req ListRequest, next string) ([]byte, error) {
	if next == "" {
		return nil, nil
	}
	return res.Continuation(requestAfter(req, next))
}

// requestAfter returns a copy of the request with the given cursor and no continuation.
func requestAfter(req ListRequest, after string) proto.Message {
	m := proto.Clone(req).ProtoReflect()
	fields := m.Descriptor().Fields()
	m.Set(fields.ByName("after"), protoreflect.ValueOfString(after))
	m.Clear(fields.ByName("continuation"))
	return m.Interface()
}
