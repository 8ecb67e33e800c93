package access

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

func inviteRoutes(h *frame.Handler) {
	h.Dialog("invite", frame.Dialog{Template: "access-invite", Load: loadInvite, Icon: "user", Class: "medium"})
	h.Action("/users/invite", frame.Action{Do: invite})
	h.Dialog("user-link", frame.Dialog{Template: "access-link", Load: loadLink, Icon: "key"})
	h.Action("/users/link", frame.Action{Do: newLink})
}

// loadInvite loads the invitation form. A team's lead cannot create users, and gets the form that
// grants a role to an existing one.
func loadInvite(r *frame.Request) (frame.Page, error) {
	if !r.HasRole(policy.SecurityEngineer) {
		return loadGrant(r)
	}
	f, err := loadRoleForm(r)
	f.Nonce, f.SSO = rand.Text(), r.SSOEnabled()
	return frame.Page{Title: "Invite user", Data: f, Commands: []string{
		"hizo user create NAME", "hizo role grant ROLE NAME --vault VAULT",
		frame.Command("hizo user link NAME --web", gate.WebOrigin(r.Context())),
	}}, err
}

type linkView struct {
	*hizov1.Link
	Pipelines []string // that a new Writer can affect
}

// invite creates a user, grants a role, and creates a one-time link. Each is an RPC with its own
// passkey signature. If it stops halfway, sending the form again offers to do the rest.
func invite(r *frame.Request) (frame.Outcome, error) {
	identities, user := hizov1.NewIdentityServiceClient(r.Conn), r.Get("name")
	password, role := []byte(r.PostForm.Get("password")), roleRequest(r, "user/"+user)
	defer clear(password)
	if err := checkInvitation(r, user, password, role); err != nil {
		return frame.Outcome{}, err
	}
	if r.Answer("exists") == "" {
		// With a signature, the user may exist because an earlier try of this request created it.
		if !r.PostForm.Has("passkey") {
			_, err := identities.Get(r.Ctx, &hizov1.GetIdentityRequest{Principal: role.GetName()})
			if err == nil {
				return r.Ask("exists", "This user already exists. Continuing keeps the user's password, grants the role, "+
					"and creates a link to that account.", frame.Choice{Value: "use", Label: "Continue with the existing user"}), nil
			} else if frame.ReasonOf(err) != hizov1.ReasonNotFound {
				return frame.Outcome{}, err
			}
		}
		if _, err := identities.CreateUser(r.Step(0), &hizov1.CreateUserRequest{Name: user, Password: password}); err != nil {
			return frame.Outcome{}, frame.OnField("name", err)
		}
	}
	var granted *hizov1.RoleResponse
	if role.GetRole() != "" {
		var err error
		granted, err = identities.GrantRole(r.Step(1), role)
		if err != nil && frame.ReasonOf(err) != hizov1.ReasonExists {
			return frame.Outcome{}, frame.OnField("vault", err)
		}
	}
	link, address, err := createLink(r.Step(2), r, &hizov1.CreateLinkRequest{User: user, Account: len(password) == 0})
	return frame.Outcome{
		Message: "`" + user + "` is invited.", Value: address,
		Block: "access-link-created", Data: linkView{link, granted.GetPipelines()},
	}, err
}

// checkInvitation finds invalid input before the first change is made.
func checkInvitation(r *frame.Request, user string, password []byte, role *hizov1.RoleRequest) error {
	if _, err := name.User(user); err != nil {
		return frame.OnField("name", err)
	}
	if len(password) > 0 || !r.SSOEnabled() {
		if err := auth.CheckPassword(user, password); err != nil {
			return frame.OnField("password", err)
		}
	}
	if role.GetRole() == "" {
		return nil
	}
	return checkRole(role)
}

type linkForm struct {
	User, Nonce string
	SSO         bool
}

func loadLink(r *frame.Request) (frame.Page, error) {
	who, err := loadIdentity(r, "user/"+r.Get("user"))
	if err != nil {
		return frame.Page{}, err
	}
	return frame.Page{
		Title: "Create one-time link", Subtitle: who.Name, Data: linkForm{who.Name, rand.Text(), r.SSOEnabled()},
		Commands: []string{frame.Command("hizo user link", who.Name, "--web", gate.WebOrigin(r.Context()))},
	}, nil
}

func newLink(r *frame.Request) (frame.Outcome, error) {
	link, address, err := createLink(r.Ctx, r, &hizov1.CreateLinkRequest{
		User: r.Get("user"), Account: r.Get("account") != "", Replace: r.Get("replace") != "",
	})
	return frame.Outcome{
		Message: "The link is created.", Value: address, Block: "access-link-created", Data: linkView{Link: link},
	}, err
}

// createLink creates a one-time link that adds a passkey, and returns its secret address.
//
// The passkey signs the hash of the link's code, so every try of a request needs the same code, also
// on another node. The code is derived from the session token and a random nonce in the form:
// neither the page's source nor a stolen cookie is enough to compute it.
func createLink(ctx context.Context, r *frame.Request, req *hizov1.CreateLinkRequest) (*hizov1.Link, string, error) {
	const minNonce = 26 // the length of rand.Text
	md, _ := metadata.FromOutgoingContext(ctx)
	token, nonce := strings.Join(md.Get(hizov1.MetaAuthorization), ""), r.PostForm.Get("nonce")
	if len(nonce) < minNonce {
		return nil, "", frame.Invalid("The form is incomplete. Reload the page.")
	}
	mac := hmac.New(sha256.New, []byte(token))
	mac.Write([]byte("hizo/web-link/v1/" + r.ID.String() + nonce))
	seed := mac.Sum(nil)
	defer clear(seed)
	code := auth.DeriveToken(auth.LinkCode, seed)
	hash := code.Hash()
	req.CodeHash, req.Passkey = hash[:], true
	link, err := hizov1.NewPasskeyServiceClient(r.Conn).CreateLink(ctx, req)
	if err != nil {
		return nil, "", err
	}
	return link, gate.WebOrigin(r.Context()) + "/link#" + code.Reveal(), nil
}
