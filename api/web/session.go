package web

import (
	"encoding/json"
	"net/http"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

const sessionCookie = "__Host-hizo"

func (h *handler) sessionRoutes() {
	h.action("/login", action{do: logIn, public: true})
	h.action("/logout", action{do: logOut, public: true})
}

// session returns the token in the session cookie, or "". It returns "" for cross-origin requests.
// SameSite alone is not enough, because it still allows requests from sibling subdomains.
func (r *request) session() string {
	c, err := r.Cookie(sessionCookie)
	if err != nil || isCrossOrigin(r.Request) {
		return ""
	}
	return c.Value
}

// credentials returns the session token, reason and passkey credential of the request as gRPC
// metadata.
func (r *request) credentials() metadata.MD {
	md := metadata.MD{}
	if token := r.session(); token != "" {
		md.Set(hizov1.MetaAuthorization, "Bearer "+token)
	}
	for field, key := range map[string]string{"reason": hizov1.MetaReason, "passkey": hizov1.MetaPasskey} {
		if text := r.PostForm.Get(field); text != "" {
			md.Set(key, text)
		}
	}
	return md
}

// authenticate validates the session and sets r.me. User actions extend the session; live updates
// do not.
func (r *request) authenticate() (err error) {
	if r.session() == "" {
		return errNoSession
	}
	r.me, err = hizov1.NewPasskeyServiceClient(r.conn).Session(r.ctx, &hizov1.SessionRequest{Active: !r.unattended})
	return err
}

func (r *request) setSession(token string) {
	http.SetCookie(r.w, &http.Cookie{
		Name: sessionCookie, Value: token, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
}

func (r *request) clearSession() {
	http.SetCookie(r.w, &http.Cookie{
		Name: sessionCookie, MaxAge: -1, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
}

// ceremonyOf returns the WebAuthn ceremony to run if err says that a passkey is required. Otherwise
// it returns nil.
func ceremonyOf(err error) *ceremony {
	var options map[string]any
	switch {
	case json.Unmarshal([]byte(infoOf(err)[hizov1.InfoPasskey]), &options) != nil:
		return nil
	case options["user"] != nil:
		return &ceremony{Create: options}
	}
	return &ceremony{Get: options}
}

func logIn(r *request) (outcome, error) {
	login, err := hizov1.NewAuthServiceClient(r.conn).Login(r.ctx, &hizov1.LoginRequest{
		User: r.get("user"), Password: []byte(r.PostFormValue("password")),
	})
	if err != nil {
		return outcome{}, loginError(err)
	}
	r.setSession(login.GetToken())
	return outcome{Go: "/"}, nil
}

// loginError returns the error to show for a failed login. All rejections of the credentials get
// the same text, so that it does not reveal whether the account exists.
func loginError(err error) error {
	switch reasonOf(err) {
	case hizov1.ReasonUnauthenticated, hizov1.ReasonPermissionDenied, hizov1.ReasonInvalid:
		return invalid("The login has failed. Check the name and the password, or ask a SecurityEngineer.")
	}
	return err
}

// logOut revokes the session. It also succeeds if the session is already gone, for example after an
// earlier attempt whose response was lost.
func logOut(r *request) (outcome, error) {
	if _, err := hizov1.NewAuthServiceClient(r.conn).Logout(r.ctx, &hizov1.LogoutRequest{}); err != nil &&
		reasonOf(err) != hizov1.ReasonUnauthenticated {
		return outcome{}, err
	}
	r.clearSession()
	return outcome{Go: "/login"}, nil
}
