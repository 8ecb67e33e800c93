package web

import (
	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) doorRoutes() {
	h.screen("/door", screen{template: "door", load: loadDoor, live: true, public: true})
}

type doorView struct {
	Status *hizov1.StatusResponse
	Me     *hizov1.WhoAmIResponse
	SSO    bool
}

// loadDoor asks without the session. So it shows only what a node tells any stranger, and leaves no record.
func loadDoor(r *request) (page, error) {
	status, err := hizov1.NewClusterServiceClient(r.conn).Status(r.Context(), &hizov1.StatusRequest{})
	view := doorView{Status: status, Me: r.me}
	view.SSO = status.GetLeaderId() != "" && ssoOffered(r) // without a leader the question would wait
	return page{
		Title: "Log in", Question: "Can I get in, and if not, what is the cluster waiting for?",
		Commands: []string{"hizo login --user NAME", "hizo cluster status"}, Data: view,
	}, err
}
