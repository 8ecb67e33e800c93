package gate

import (
	"context"
	"time"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// MethodWeb is the login method that is stored in the token of every web UI session. How the user
// actually authenticated is recorded only in the login's audit record.
const MethodWeb = "web"

// A web session expires SessionIdle after it was last extended, and at most SessionMax after login.
const (
	SessionIdle = 15 * time.Minute
	SessionMax  = 8 * time.Hour
)

type webKey struct{}

// WithWebOrigin marks a context as belonging to a request on the web UI's port. Call it before
// ReadToken. The `origin` argument is the web UI's configured address, such as
// https://hizo.example.com:8443. A login in the returned context creates a web session, which is
// valid only on the web port.
func WithWebOrigin(ctx context.Context, origin string) context.Context {
	return context.WithValue(ctx, webKey{}, origin)
}

// WebOrigin returns the origin set by WithWebOrigin, or "" for a call to another port.
func WebOrigin(ctx context.Context) string {
	origin, _ := ctx.Value(webKey{}).(string)
	return origin
}

// acceptsMethod reports whether a token from the given login method is valid on the port that
// received the call. The web port accepts only web sessions, and other ports reject them.
func (o origin) acceptsMethod(method string) bool { return (method == MethodWeb) == (o.web != "") }

// asSession turns a new token into a web session if the login arrived on the web port.
func (a *Attempt) asSession(account name.Principal, token *fsm.Token) error {
	switch {
	case a.origin.web == "":
		return nil
	case account.Kind != name.KindUser:
		return errLogin()
	}
	token.Method, token.Expires, token.MaxExpires = MethodWeb, a.Now+SessionIdle.Milliseconds(), a.Now+
		SessionMax.Milliseconds()
	return nil
}
