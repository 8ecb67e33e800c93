package gate

import (
	"context"
	"crypto/hmac"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/crypto/keyring"
)

// Continuation returns a MAC which proves that the request next asks for another page of an already
// audited query. The MAC is valid only for that request and the caller's token.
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

// Continue is like Do, for one page of a query. It overwrites c.Prepare. If continuation is valid
// for the request, only a denial is audited; otherwise the call is audited as a new query. Call
// Recheck before returning the page. Do not use Continue for calls that release secret values.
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
	if err := g.node.VerifyLeader(ctx); err != nil { // a new leader may have revoked the permission
		return nil, err
	}
	return res, nil
}
