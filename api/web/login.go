package web

import (
	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) loginRoutes() {
	h.screen("/login", screen{template: "login", load: loadLogin, live: true, public: true})
}

type loginView struct {
	Status *hizov1.StatusResponse
	Me     *hizov1.WhoAmIResponse
	SSO    bool
}

// loadLogin loads the login screen. It requests the cluster status without the session token, so it
// shows only what an unauthenticated client can see, and writes no audit record.
func loadLogin(r *request) (page, error) {
	status, err := hizov1.NewClusterServiceClient(r.conn).Status(r.Context(), &hizov1.StatusRequest{})
	view := loginView{Status: status, Me: r.me}
	view.SSO = status.GetLeaderId() != "" && ssoOffered(r) // without a leader, ssoOffered would block
	return page{
		Title: "Log in", Question: "Can I get in, and if not, what is the cluster waiting for?",
		Commands: []string{"hizo login --user NAME", "hizo cluster status"}, Data: view,
	}, err
}
