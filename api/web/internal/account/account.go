// Package account is the part of the web UI for logins, one-time links and passkeys.
package account

import (
	"embed"
	"net/url"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens, dialogs and actions to h.
func Register(h *frame.Handler) {
	h.Templates(files, nil)
	h.Screen("/account", frame.Screen{Template: "account", Load: loadAccount})
	h.Dialog("revoke-passkey", frame.Dialog{Template: "revoke-passkey", Load: loadRevokePasskey, Icon: "key"})
	h.Action("/account/revoke", frame.Action{Do: revokePasskey})
	loginRoutes(h)
	linkRoutes(h)
	ssoRoutes(h)
}

type accountView struct {
	frame.Viewer
	User  string
	Keys  []*hizov1.Passkey
	Added bool // whether the newest passkey was added in the last minute
	Own   bool // false when a SecurityEngineer is viewing another user's account
}

func loadAccount(r *frame.Request) (frame.Page, error) {
	l, err := hizov1.NewPasskeyServiceClient(r.Conn).GetPasskeys(r.Ctx, &hizov1.GetPasskeysRequest{User: r.Get("user")})
	if err != nil {
		return frame.Page{}, err
	}
	view := accountView{Viewer: r.Viewer, User: l.GetUser(), Keys: l.GetPasskeys()}
	for _, k := range view.Keys {
		view.Added = time.Since(time.Unix(k.GetCreatedUnix(), 0)) < time.Minute
	}
	view.Own = r.Me.GetPrincipal() == "user/"+view.User
	return frame.Page{
		Title: "Account of " + view.User, Data: view,
		Commands: []string{frame.Command("hizo user passkey list --user", view.User)},
	}, nil
}

func loadRevokePasskey(r *frame.Request) (frame.Page, error) {
	user, id := r.Get("user"), r.Get("passkey-id")
	return frame.Page{
		Title: "Revoke passkey", Subtitle: id + " of " + user, Data: url.Values{"user": {user}, "passkey-id": {id}},
		Commands: []string{frame.Command("hizo user passkey revoke --user", user, "--", id)},
	}, nil
}

func revokePasskey(r *frame.Request) (frame.Outcome, error) {
	_, err := hizov1.NewPasskeyServiceClient(r.Conn).RevokePasskey(r.Ctx, &hizov1.RevokePasskeyRequest{
		User: r.Get("user"), Id: r.Get("passkey-id"),
	})
	return frame.Outcome{Message: "The passkey is revoked."}, err
}
