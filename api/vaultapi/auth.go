package vaultapi

import (
	"context"
	"crypto/rand"
	"net/http"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/vaultapi/wire"
)

// login serves auth/MOUNT/login.
func (h *handler) login(ctx context.Context, r request) (*wire.Response, error) {
	mount, rest, _ := strings.Cut(strings.TrimPrefix(r.Path, "auth/"), "/")
	action, user, _ := strings.Cut(rest, "/")
	var login func(context.Context, object) (*hizov1.LoginResponse, error)
	switch {
	case !strings.Contains("/"+rest+"/", "/login/"):
		return nil, unsupported(r)
	case action != "login": // the mount name contains a slash
		return nil, noLogin()
	case mount == "userpass":
		login = func(ctx context.Context, body object) (*hizov1.LoginResponse, error) {
			return h.byPassword(ctx, user, body)
		}
	case mount == "approle" && user == "":
		login = h.bySecretID
	case slices.Contains(h.jwtMounts, mount) && user == "":
		login = h.byJWT
	case mount == "cert" && user == "":
		login = func(ctx context.Context, _ object) (*hizov1.LoginResponse, error) {
			return h.auth.LoginCertificate(ctx, &hizov1.LoginCertificateRequest{})
		}
	default:
		return nil, noLogin()
	}
	if r.Verb != http.MethodPost {
		return nil, wire.WrongVerb()
	}
	body, err := r.body()
	if err != nil {
		return nil, err
	}
	out, err := login(ctx, body)
	if err != nil {
		if toVaultError(err).Status == http.StatusForbidden {
			err = wire.Invalid("%s", messageOf(err))
		}
		return nil, err
	}
	return authOf(out.GetToken(), out), nil
}

func noLogin() error {
	return wire.Invalid(
		"no such login: use auth/jwt, auth/kubernetes, auth/approle, auth/cert or auth/userpass, or add the name to vault_api.jwt_mounts")
}

func (h *handler) byPassword(ctx context.Context, user string, body object) (*hizov1.LoginResponse, error) {
	password, err := body.text("password")
	if err != nil {
		return nil, err
	}
	return h.auth.Login(ctx, &hizov1.LoginRequest{User: user, Password: []byte(password)})
}

func (h *handler) bySecretID(ctx context.Context, body object) (_ *hizov1.LoginResponse, err error) {
	req := &hizov1.LoginWorkloadRequest{ClientKey: clientKey()}
	if req.Workload, err = body.text("role_id"); err != nil {
		return nil, err
	}
	if req.SecretId, err = body.text("secret_id"); err != nil {
		return nil, err
	}
	out, err := mutate(ctx, h.auth.LoginWorkload, req)
	switch reasonOf(err) {
	case hizov1.ReasonUsed:
		err = wire.Invalid("the secret id is used up: log in at auth/jwt, or make one for many logins with `hizo workload secret-id --uses`")
	// Replace the original error message. It could quote role_id, and a client may have sent its
	// secret ID in that field by mistake.
	case hizov1.ReasonUnauthenticated, hizov1.ReasonInvalid:
		err = wire.Invalid("invalid role or secret ID: role_id is the name of an enabled workload, and `hizo workload secret-id` creates its secret_id")
	}
	return out, err
}

func (h *handler) byJWT(ctx context.Context, body object) (*hizov1.LoginResponse, error) {
	jwt, err := body.text("jwt")
	if err != nil {
		return nil, err
	}
	req := &hizov1.LoginTokenRequest{Token: strings.TrimSpace(jwt), ClientKey: clientKey()}
	if role := body["role"]; !isNull(role) && unquote(role) != "" {
		if req.Workload, err = body.text("role"); err != nil {
			return nil, err
		}
	}
	return mutate(ctx, h.auth.LoginToken, req)
}

func clientKey() []byte {
	key := make([]byte, 32)
	rand.Read(key)
	return key
}

func authOf(token string, out *hizov1.LoginResponse) *wire.Response {
	return wire.Token{
		Text: token, Principal: out.GetPrincipal(), Roles: out.GetRoles(), Expires: out.GetExpiresUnix(),
	}.Auth(time.Now())
}

// token serves the paths below auth/token/.
func (h *handler) token(ctx context.Context, r request) (*wire.Response, error) {
	action, self := strings.CutSuffix(strings.TrimPrefix(r.Path, "auth/token/"), "-self")
	switch {
	case action == "create":
		return nil, wire.Errorf(http.StatusMethodNotAllowed,
			"unsupported operation: Hizo has no child tokens; in Terraform, set skip_child_token = true")
	case action != "lookup" && action != "renew" && action != "revoke":
		return nil, unsupported(r)
	case action == "lookup" && r.Verb == http.MethodGet:
		return h.lookup(ctx, wire.TokenOf(r.http))
	case r.Verb != http.MethodPost:
		return nil, wire.WrongVerb()
	}
	body, err := r.body()
	if err != nil {
		return nil, err
	}
	token := wire.TokenOf(r.http)
	// The request targets the token in its body, so authenticate with that token. This grants
	// nothing new, because the caller already knows the token.
	if !self {
		if _, err := h.auth.WhoAmI(ctx, &hizov1.WhoAmIRequest{}); err != nil {
			return nil, err
		}
		if token, err = body.text("token"); err != nil {
			return nil, err
		}
		ctx = metadata.AppendToOutgoingContext(ctx, hizov1.MetaAuthorization, "Bearer "+token)
	}
	switch action {
	case "lookup":
		return h.lookup(ctx, token)
	case "renew":
		return h.renew(ctx, token, body)
	}
	_, err = mutate(ctx, h.auth.Logout, &hizov1.LogoutRequest{})
	return nil, err
}

func (h *handler) lookup(ctx context.Context, token string) (*wire.Response, error) {
	who, err := h.auth.WhoAmI(ctx, &hizov1.WhoAmIRequest{})
	if err != nil {
		return nil, err
	}
	path := "auth/jwt/login"
	switch who.GetMethod() {
	case gate.MethodPassword, gate.MethodEnrollment:
		path = "auth/userpass/login/" + strings.TrimPrefix(who.GetPrincipal(), "user/")
	case gate.MethodSecretID:
		path = "auth/approle/login"
	case gate.MethodCertificate:
		path = "auth/cert/login"
	}
	return wire.Token{
		Text: token, Principal: who.GetPrincipal(), Roles: who.GetRoles(), Path: path,
		Issued: who.GetIssuedUnix(), Expires: who.GetExpiresUnix(), MaxExpires: who.GetMaxExpiresUnix(),
	}.Lookup(time.Now()), nil
}

// renew renews a token, and responds with its actual remaining TTL. If that TTL is shorter than
// requested, Vault clients know that they must log in again soon.
func (h *handler) renew(ctx context.Context, token string, body object) (*wire.Response, error) {
	seconds, err := body.seconds("increment")
	if err != nil {
		return nil, err
	}
	out, err := mutate(ctx, h.auth.Renew, &hizov1.RenewRequest{
		TtlSeconds: min(seconds, int64(gate.MaxTokenTTL/time.Second)),
	})
	if err != nil {
		return nil, err
	}
	return authOf(token, out), nil
}
