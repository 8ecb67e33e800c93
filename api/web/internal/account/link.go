package account

import (
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// linkRoutes registers the routes for one-time links. A link's code is in the URL fragment, which
// browsers do not send to the server. The page's script therefore submits the code in a form.
func linkRoutes(h *frame.Handler) {
	h.Screen("/link", frame.Screen{Template: "link", Public: true, Load: func(*frame.Request) (frame.Page, error) {
		return frame.Page{
			Title: "One-time link", Commands: []string{"hizo user link NAME"},
		}, nil
	}})
	h.Action("/link", frame.Action{Do: openLink, Public: true})
	h.Action("/link/passkey", frame.Action{Do: addPasskey})
}

type linkView struct {
	*hizov1.Link
	Code string
	Mine bool // whether the browser is logged in as the user that the link is for
	SSO  bool // whether single sign-on is configured
}

func openLink(r *frame.Request) (frame.Outcome, error) {
	links, req := hizov1.NewPasskeyServiceClient(r.Conn), &hizov1.LinkRequest{Code: r.PostFormValue("code")}
	l, err := links.GetLink(r.Ctx, req)
	if err != nil {
		return frame.Outcome{}, err
	}
	view := linkView{Link: l, Code: req.GetCode(), Mine: true, SSO: r.SSOEnabled()}
	switch {
	case l.GetLogin():
		login, err := links.LoginLink(r.Ctx, req)
		if err != nil {
			return frame.Outcome{}, err
		}
		r.SetSession(login.GetToken())
	default:
		view.Mine = r.Me.GetPrincipal() == "user/"+l.GetUser()
	}
	return frame.Outcome{Block: "link-uses", Data: view}, nil
}

func addPasskey(r *frame.Request) (frame.Outcome, error) {
	_, err := hizov1.NewPasskeyServiceClient(r.Conn).EnrollPasskey(r.Ctx, &hizov1.EnrollPasskeyRequest{
		Code: r.PostFormValue("code"), Label: r.Get("label"),
	})
	return frame.Outcome{Go: "/account"}, err
}
