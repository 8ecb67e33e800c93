package account

import (
	"net/http"
	"strings"
	"time"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/sso"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/web/internal/frame"
)

const (
	// ssoCookie is a cookie name prefix. The OAuth state is appended, so that each login attempt
	// has its own cookie.
	ssoCookie     = "__Host-sso-"
	ssoLinkCookie = "__Host-link" // cookie that passes a one-time link's code from /sso/bind to /sso/start
	// maxSSOCookies limits the unfinished logins per browser, because each login has its own
	// cookie, and the browser sends all of them with every request.
	maxSSOCookies = 5
)

func ssoRoutes(h *frame.Handler) {
	h.Public("GET /sso/start", startSSO)
	h.Public("GET /sso/callback", finishSSO)
	h.Action("/sso/bind", frame.Action{Do: bindSSO, Public: true})
	// The Content Security Policy blocks forms that redirect to another site, such as the identity
	// provider. So the SSO form submits to this intermediate page, which then navigates to
	// /sso/start.
	h.Public("GET /sso/onward", func(_ http.ResponseWriter, r *frame.Request) error {
		if frame.IsCrossOrigin(r.Request) {
			return r.NavigateTo("/login")
		}
		return r.NavigateTo("/sso/start")
	})
}

// setLoginCookie sets a SameSite=Lax cookie, which is also sent when the provider redirects back.
// An empty value deletes it.
func setLoginCookie(w http.ResponseWriter, name, value string) {
	age := int(sso.Lifetime / time.Second)
	if value == "" {
		age = -1
	}
	http.SetCookie(w, &http.Cookie{
		Name: name, Value: value, MaxAge: age, Path: "/", Secure: true, HttpOnly: true, SameSite: http.SameSiteLaxMode,
	})
}

func bindSSO(r *frame.Request) (frame.Outcome, error) {
	code, err := auth.ParseToken(auth.LinkCode, r.Get("code"))
	if err != nil {
		return frame.Outcome{}, frame.Invalid("The link is cut or mistyped. Copy all of it, with the part behind #.")
	}
	setLoginCookie(r.Writer, ssoLinkCookie, code.Reveal())
	return frame.Outcome{Go: "/sso/onward"}, nil
}

func startSSO(w http.ResponseWriter, r *frame.Request) error {
	// Prevent login CSRF. Otherwise another site could start a login, which the identity provider
	// might complete without asking the user.
	if frame.IsCrossOrigin(r.Request) {
		return r.NavigateTo("/login")
	}
	req := &hizov1.BeginSSORequest{}
	if c, err := r.Cookie(ssoLinkCookie); err == nil {
		req.LinkCode = c.Value
		setLoginCookie(w, c.Name, "")
	}
	begun, err := hizov1.NewSSOServiceClient(r.Conn).BeginBrowser(r.Ctx, req)
	if err != nil {
		return err
	}
	var open []string // cookies of pending logins; browsers send the oldest first (RFC 6265, section 5.4)
	for _, c := range r.Cookies() {
		if strings.HasPrefix(c.Name, ssoCookie) {
			open = append(open, c.Name)
		}
	}
	for ; len(open) >= maxSSOCookies; open = open[1:] {
		setLoginCookie(w, open[0], "")
	}
	setLoginCookie(w, ssoCookie+begun.GetState(), begun.GetTicket())
	http.Redirect(w, r.Request, begun.GetUrl(), http.StatusSeeOther)
	return nil
}

// finishSSO handles the identity provider's callback. Anyone can forge the callback URL, so
// finishSSO never takes a redirect target from that URL. It shows the URL's error text only if the
// state parameter belongs to a login that this browser started.
func finishSSO(w http.ResponseWriter, r *frame.Request) error {
	state := r.Get("state")
	c, err := r.Cookie(ssoCookie + state)
	if err != nil {
		return frame.Invalid("This login was not begun in this browser, or it has ended. Log in again.")
	}
	setLoginCookie(w, c.Name, "")
	login, err := hizov1.NewSSOServiceClient(r.Conn).LoginBrowser(r.Ctx, &hizov1.LoginBrowserRequest{
		Ticket: c.Value, State: state, Code: r.Get("code"), Error: errorParameter(r, "error"),
		ErrorDescription: errorParameter(r, "error_description"),
	})
	if frame.IsTransient(err) { // do not offer a retry: the single-use authorization code may already be spent
		w.Header().Set("Connection", "close")
		return frame.Invalid("The cluster could not finish this login. Log in again.")
	}
	if err != nil {
		return err
	}
	r.SetSession(login.GetToken())
	return r.NavigateTo("/")
}

// errorParameter returns the beginning of a query parameter as valid UTF-8, which an RPC requires.
func errorParameter(r *frame.Request, name string) string {
	const most = 1 << 10 // bytes
	text := r.Get(name)
	return strings.ToValidUTF8(text[:min(len(text), most)], "")
}
