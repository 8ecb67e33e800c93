package web

import (
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) accountRoutes() {
	h.screen("/account", screen{template: "account", load: loadAccount})
	h.action("/account/revoke", action{do: revokePasskey})
}

type accountView struct {
	User  string
	Keys  []*hizov1.Passkey
	Added bool                   // whether the newest passkey was added in the last minute
	Me    *hizov1.WhoAmIResponse // nil when a SecurityEngineer is viewing another user's account
}

func loadAccount(r *request) (page, error) {
	l, err := hizov1.NewPasskeyServiceClient(r.conn).GetPasskeys(r.ctx, &hizov1.GetPasskeysRequest{User: r.get("user")})
	if err != nil {
		return page{}, err
	}
	view := accountView{User: l.GetUser(), Keys: l.GetPasskeys()}
	for _, k := range view.Keys {
		view.Added = time.Since(time.Unix(k.GetCreatedUnix(), 0)) < time.Minute
	}
	if r.me.GetPrincipal() == "user/"+view.User {
		view.Me = r.me
	}
	return page{
		Title: "Account of " + view.User, Question: "Which passkeys can sign for this user?", Data: view,
		Commands: []string{
			command("hizo user passkey list --user", view.User), command("hizo user passkey revoke ID --user",
				view.User),
		},
	}, nil
}

func revokePasskey(r *request) (outcome, error) {
	_, err := hizov1.NewPasskeyServiceClient(r.conn).RevokePasskey(r.ctx, &hizov1.RevokePasskeyRequest{
		User: r.get("user"), Id: r.get("passkey-id"),
	})
	return outcome{Message: "The passkey is revoked."}, err
}
