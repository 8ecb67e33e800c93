package frame

import (
	"encoding/json"
	"net/http"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
)

const sessionCookie = "__Host-hizo"

// session returns the token in the session cookie, or "". It returns "" for cross-origin requests.
// SameSite alone is not enough, because it still allows requests from sibling subdomains.
func (r *Request) session() string {
	c, err := r.Cookie(sessionCookie)
	if err != nil || IsCrossOrigin(r.Request) {
		return ""
	}
	return c.Value
}

// credentials returns the session token, reason and passkey credential of the request as gRPC
// metadata.
func (r *Request) credentials() metadata.MD {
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

// Authenticate validates the session and sets r.Me. User actions extend the session; live updates
// do not. Only Raw and Public handlers need to call it.
func (r *Request) Authenticate() (err error) {
	if r.session() == "" {
		return errNoSession
	}
	r.Me, err = hizov1.NewPasskeyServiceClient(r.Conn).Session(r.Ctx, &hizov1.SessionRequest{Active: !r.unattended})
	return err
}

// SetSession makes the browser send a session token with later requests.
func (r *Request) SetSession(token string) {
	http.SetCookie(r.Writer, &http.Cookie{
		Name: sessionCookie, Value: token, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
}

// ClearSession makes the browser delete its session token.
func (r *Request) ClearSession() {
	http.SetCookie(r.Writer, &http.Cookie{
		Name: sessionCookie, MaxAge: -1, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
}

// ceremonyOf returns the WebAuthn ceremony to run if err says that a passkey is required. Otherwise
// it returns nil.
func ceremonyOf(err error) *ceremony {
	var options map[string]any
	switch {
	case json.Unmarshal([]byte(InfoOf(err)[hizov1.InfoPasskey]), &options) != nil:
		return nil
	case options["user"] != nil:
		return &ceremony{Create: options}
	}
	return &ceremony{Get: options}
}

// SSOEnabled reports whether an identity provider is configured. The call is not audited.
func (r *Request) SSOEnabled() bool {
	resp, _ := hizov1.NewSSOServiceClient(r.Conn).GetSSOStatus(r.Context(), &hizov1.GetSSOStatusRequest{})
	return resp.GetEnabled()
}
