package fsmtest

import (
	"fmt"

	"github.com/hizo/hizo/fsm"
)

// SSOLogin returns a command body that logs a user in through single sign-on (SSO). The `ticket`
// string is used as both the single-use login ticket and the new token. The optional `link`
// argument is the hash of a one-time link. If it is set, the command also binds the provider's
// subject ID to the user.
func (b *Builder) SSOLogin(store *fsm.Store, user, subject, ticket string, link []byte) *fsm.SSOLogin {
	p, _ := store.SSOProvider()
	body := &fsm.SSOLogin{
		Token: b.Token(fsm.ObjUser(user), ticket), Ticket: HashOf(ticket), TicketExpires: b.Now() + 600_000, Link: link,
	}
	if body.Account, _ = store.SSOAccountOf(p.URL, subject); link != nil {
		body.Account = fsm.SSOAccount{User: user, Issuer: p.URL, Subject: subject, ID: store.Position().Index}
	}
	body.Token.IssuerEpoch, body.Token.BindingEpoch = p.Changed, body.Account.ID
	return body
}

// sso returns a random single sign-on command, usually the next one needed for a successful login.
func (r *Random) sso(who string) fsm.Command {
	user, subject, hash := "u0", r.name("s", 2), HashOf(fmt.Sprint("account", r.Time/3_600_000))
	_, on := r.store.SSOProvider()
	link, linked := r.store.Link(hash)
	var body fsm.Body
	switch n := r.rng.IntN(8); {
	case !on:
		body = &fsm.SSOProvider{URL: "https://login.example.com", ClientID: "hizo"}
	case n == 0:
		body = &fsm.SSODelete{}
	case n < 3:
		body = &fsm.SSOUnbind{User: user}
	case !linked:
		body = &fsm.Link{Hash: hash, User: user, Uses: fsm.LinkAccount, Expires: r.Time + 3_600_000}
	case link.Remaining() != 0:
		body = r.SSOLogin(r.store, user, subject, r.newToken(), hash)
	default:
		body = r.SSOLogin(r.store, user, subject, r.newToken(), nil)
	}
	return r.Command(who, "sso", user, body)
}
