package web

import "github.com/hizo/hizo/api/hizov1"

// linkRoutes registers the routes for one-time links. A link's code is in the URL fragment, which
// browsers do not send to the server. The page's script therefore submits the code in a form.
func (h *handler) linkRoutes() {
	h.screen("/link", screen{template: "link", public: true, load: func(*request) (page, error) {
		return page{
			Title: "One-time link", Question: "What is this link good for?", Commands: []string{"hizo user link NAME"},
		}, nil
	}})
	h.action("/link", action{do: openLink, public: true})
	h.action("/link/passkey", action{do: addPasskey})
}

type linkView struct {
	*hizov1.Link
	Code string
	Mine bool // whether the browser is logged in as the user that the link is for
	SSO  bool // whether single sign-on is configured
}

func openLink(r *request) (outcome, error) {
	links, req := hizov1.NewPasskeyServiceClient(r.conn), &hizov1.LinkRequest{Code: r.PostFormValue("code")}
	l, err := links.GetLink(r.ctx, req)
	if err != nil {
		return outcome{}, err
	}
	view := linkView{Link: l, Code: req.GetCode(), Mine: true, SSO: ssoOffered(r)}
	switch {
	case l.GetLogin():
		login, err := links.LoginLink(r.ctx, req)
		if err != nil {
			return outcome{}, err
		}
		r.setSession(login.GetToken())
	default:
		view.Mine = r.me.GetPrincipal() == "user/"+l.GetUser()
	}
	return outcome{Block: "link-uses", Data: view}, nil
}

func addPasskey(r *request) (outcome, error) {
	_, err := hizov1.NewPasskeyServiceClient(r.conn).EnrollPasskey(r.ctx, &hizov1.EnrollPasskeyRequest{
		Code: r.PostFormValue("code"), Label: r.get("label"),
	})
	return outcome{Go: "/account"}, err
}
