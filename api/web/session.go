package web

import (
	"net/http"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

const sessionCookie = "__Host-hizo"

func (h *handler) sessionRoutes() {
	h.action("/login", action{do: logIn, public: true})
	h.action("/logout", action{do: logOut})
}

// credentials returns what the browser has sent to prove who asks.
func (r *request) credentials() metadata.MD {
	md := metadata.MD{}
	if c, err := r.Cookie(sessionCookie); err == nil {
		md.Set(hizov1.MetaAuthorization, "Bearer "+c.Value)
	}
	return md
}

// identify sets r.me.
func (r *request) identify() (err error) {
	if _, err := r.Cookie(sessionCookie); err != nil {
		return errNoSession
	}
	r.me, err = hizov1.NewAuthServiceClient(r.conn).WhoAmI(r.ctx, &hizov1.WhoAmIRequest{})
	return err
}

func (r *request) setSession(token string) {
	http.SetCookie(r.w, &http.Cookie{Name: sessionCookie, Value: token, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode})
}

func (r *request) clearSession() {
	http.SetCookie(r.w, &http.Cookie{Name: sessionCookie, MaxAge: -1, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode})
}

// ceremonyOf returns the use of a passkey that an error asks for, or nil.
func ceremonyOf(error) *ceremony { return nil }

func logIn(r *request) (outcome, error) {
	login, err := hizov1.NewAuthServiceClient(r.conn).Login(r.ctx, &hizov1.LoginRequest{User: r.get("user"), Password: []byte(r.PostFormValue("password"))})
	if passing(err) {
		return outcome{}, err
	}
	if err != nil {
		return outcome{}, invalid("The login has failed. Check the name and the password, or ask a SecurityEngineer.")
	}
	r.setSession(login.GetToken())
	return outcome{Go: "/"}, nil
}

func logOut(r *request) (outcome, error) {
	if _, err := hizov1.NewAuthServiceClient(r.conn).Logout(r.ctx, &hizov1.LogoutRequest{}); err != nil {
		return outcome{}, err
	}
	r.clearSession()
	return outcome{Go: "/door"}, nil
}
