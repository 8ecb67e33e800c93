package gate

import (
	"context"
	"crypto/hmac"
	"slices"

	"google.golang.org/protobuf/proto"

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

// Continue is like Do, for one page of a paginated query. The `continuation` argument is the MAC
// from Result.Continuation. If the MAC is valid, the query has already been audited, so only a
// denial is audited. Otherwise the page is audited as a new query.
//
// Continue overwrites c.Prepare. Call Recheck before returning the page. Do not use Continue for
// calls that return secret values.
func (g *Gate) Continue(ctx context.Context, c Call, request proto.Message, continuation []byte) (*Result, error) {
	c.Prepare = func(a *Attempt) error {
		want, err := continuationOf(a.View, a.Caller.TokenHash, request)
		c.AuditDenialsOnly = err == nil && hmac.Equal(want, continuation)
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
