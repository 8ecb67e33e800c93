package gate

import (
	"context"
	"crypto/hmac"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/crypto/keyring"
)

// Continuation returns the proof that next asks for a further page of a question that is on record. It is a MAC, and only good for
// this request and this login.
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

// Continue is Do for one page of a query, and replaces c.Prepare. If continuation fits the request,
// only a denial is recorded. Otherwise the call is a new query. Call Recheck before the page
// leaves. It is not for calls that release values.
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
	if err := g.node.VerifyLeader(ctx); err != nil { // another leader may have revoked the right
		return nil, err
	}
	return res, nil
}
