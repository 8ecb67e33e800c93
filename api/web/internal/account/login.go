package account

import (
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func loginRoutes(h *frame.Handler) {
	h.Screen("/login", frame.Screen{Template: "login", Load: loadLogin, Live: true, Public: true})
	h.Action("/login", frame.Action{Do: logIn, Public: true})
	h.Action("/logout", frame.Action{Do: logOut, Public: true})
}

type loginView struct {
	Status *hizov1.StatusResponse
	Me     *hizov1.WhoAmIResponse
	SSO    bool
}

// loadLogin loads the login screen. It requests the cluster status without the session token, so it
// shows only what an unauthenticated client can see, and writes no audit record.
func loadLogin(r *frame.Request) (frame.Page, error) {
	status, err := hizov1.NewClusterServiceClient(r.Conn).Status(r.Context(), &hizov1.StatusRequest{})
	view := loginView{Status: status, Me: r.Me}
	view.SSO = status.GetLeaderId() != "" && r.SSOEnabled() // without a leader, that call would block
	return frame.Page{
		Title:    "Log in",
		Commands: []string{"hizo login --user NAME", "hizo cluster status"}, Data: view,
	}, err
}

func logIn(r *frame.Request) (frame.Outcome, error) {
	login, err := hizov1.NewAuthServiceClient(r.Conn).Login(r.Ctx, &hizov1.LoginRequest{
		User: r.Get("user"), Password: []byte(r.PostFormValue("password")),
	})
	if err != nil {
		return frame.Outcome{}, loginError(err)
	}
	r.SetSession(login.GetToken())
	return frame.Outcome{Go: "/"}, nil
}

// loginError returns the error to show for a failed login. All rejections of the credentials get
// the same text, so that it does not reveal whether the account exists.
func loginError(err error) error {
	switch frame.ReasonOf(err) {
	case hizov1.ReasonUnauthenticated, hizov1.ReasonPermissionDenied, hizov1.ReasonInvalid:
		return frame.Invalid("The login has failed. Check the name and the password, or ask a SecurityEngineer.")
	}
	return err
}

// logOut revokes the session. It also succeeds if the session is already gone, for example after an
// earlier attempt whose response was lost.
func logOut(r *frame.Request) (frame.Outcome, error) {
	if _, err := hizov1.NewAuthServiceClient(r.Conn).Logout(r.Ctx, &hizov1.LogoutRequest{}); err != nil &&
		frame.ReasonOf(err) != hizov1.ReasonUnauthenticated {
		return frame.Outcome{}, err
	}
	r.ClearSession()
	return frame.Outcome{Go: "/login"}, nil
}
