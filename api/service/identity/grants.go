package identity

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Kinds of revocable grants. A grant's name starts with its kind, as in "password/alice".
const (
	grantSecretID    = "secret-id"
	grantCertificate = "certificate"
	grantJoinToken   = "join-token"
	grantPassword    = "password"
	grantAccount     = "account"
	grantPasskey     = "passkey"
	grantBinding     = "binding"
	grantIssuer      = "issuer"
	grantPolicy      = "policy"
)

func grantName(kind string, hash []byte) string { return kind + "/" + hex.EncodeToString(hash) }

// credentialRevocation returns the object name of a stored credential, and the command that revokes
// it.
func credentialRevocation(kind string, hash []byte) (string, *fsm.CredentialRevoke) {
	switch kind {
	case grantSecretID:
		return fsm.ObjSecretID(hash), &fsm.CredentialRevoke{SecretID: hash}
	case grantCertificate:
		return fsm.ObjCertificate(hash), &fsm.CredentialRevoke{Certificate: hash}
	}
	return fsm.ObjJoinToken(hash), &fsm.CredentialRevoke{JoinToken: hash}
}

// RevokeGrant revokes one of a user's grants, and the tokens that were issued through it.
func (s *Service) RevokeGrant(
	ctx context.Context, req *hizov1.RevokeGrantRequest,
) (*hizov1.RevokeGrantResponse, error) {
	maker, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	none := apierror.NotFound("user/%s has made no %q that is still in force", maker.Name, req.GetGrant())
	// rule checks that the requested user is the current creator of a binding, issuer or policy,
	// and then returns `body`, the command that deletes the object. The function `by` returns the
	// creator.
	rule := func(attempt *gate.Attempt, object string, by func() string, body fsm.Body) (fsm.Body, error) {
		attempt.DependOn(object)
		if by() != maker.String() {
			return nil, none
		}
		return body, nil
	}
	call := &gate.Call{Mutation: req}
	kind, id, _ := strings.Cut(req.GetGrant(), "/")
	switch kind {
	case grantSecretID, grantCertificate, grantJoinToken:
		hash, err := hex.DecodeString(id)
		if err != nil || len(hash) != sha256.Size {
			return nil, apierror.Invalid("grant", "the name of a %s ends with 64 hex digits", kind)
		}
		subject := gate.OnIdentity(policy.TokenRevoke, maker)
		subject.Detail = kind + "/" + hex.EncodeToString(hash)
		call.Subjects = []gate.Subject{subject}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			// Check the role explicitly, because policy authorization is not enough here. The
			// policies let everyone revoke their own tokens, but this call revokes the credentials
			// of other principals.
			if !slices.Contains(attempt.Caller.Roles, policy.SecurityEngineer) {
				return nil, gate.Deny("only the role %s can revoke what a user created", policy.SecurityEngineer)
			}
			object, body := credentialRevocation(kind, hash)
			attempt.DependOn(object)
			if by := attempt.Store.Origin(object).By; by != "" && by != maker.String() {
				return nil, none
			}
			return body, nil
		}
	case grantPassword:
		p, err := request.ParseUser(id)
		if err != nil {
			return nil, err
		}
		call.Subjects = []gate.Subject{gate.OnIdentity(policy.PasswordSet, p)}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			if attempt.Caller.Principal == p {
				return nil, apierror.Conflict("%s is your own: change it with `hizo user password %s`",
					req.GetGrant(), p.Name)
			}
			body, err := s.passwordBody(ctx, attempt, p, s.passwords.Prepare(ctx, nil), nil)
			if by := attempt.Store.Origin(p.String()).By; by != "" && by != maker.String() {
				return nil, none // another user has set the password since then
			}
			return body, err
		}
	case grantAccount:
		p, err := request.ParseUser(id)
		if err != nil {
			return nil, err
		}
		call.Subjects = request.OnSSOAccount(p)
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			if attempt.Caller.Principal == p {
				return nil, apierror.Conflict(
					"%s is your own: if it is the wrong one, end it with `hizo auth sso unbind %s`",
					req.GetGrant(), p.Name)
			}
			return rule(attempt, fsm.ObjSSOAccount(p.Name), func() string {
				a, _ := attempt.Store.SSOAccount(p.Name)
				return a.By
			}, &fsm.SSOUnbind{User: p.Name})
		}
	case grantPasskey:
		owner, key, _ := strings.Cut(id, "/")
		p, err := request.ParseUser(owner)
		if err != nil {
			return nil, err
		}
		call.Subjects = []gate.Subject{gate.OnIdentity(policy.PasskeyRevoke, p)}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			if attempt.Caller.Principal == p {
				return nil, apierror.Conflict(
					"this passkey is your own: if you did not add it, end it with `hizo user passkey revoke ID`")
			}
			return account.RemovePasskey(attempt, call, p.Name, none, func(k fsm.Passkey) bool {
				return passkey.ID(k.Key) == key && k.LinkBy == maker.String()
			})
		}
	case grantBinding:
		if _, err := name.Binding(id); err != nil {
			return nil, err
		}
		call.Subjects = []gate.Subject{request.OnBinding(policy.BindingDelete, id)}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			return rule(attempt, fsm.ObjClaimBinding(id), func() string {
				b, _ := attempt.Store.ClaimBinding(id)
				return b.By
			}, &fsm.ClaimBindingDelete{Name: id})
		}
	case grantIssuer:
		if _, err := name.Issuer(id); err != nil {
			return nil, err
		}
		call.Subjects = []gate.Subject{request.OnIssuer(policy.IssuerDelete, id)}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			return rule(attempt, fsm.ObjIssuer(id), func() string {
				i, _ := attempt.Store.Issuer(id)
				return i.By
			}, &fsm.IssuerDelete{Name: id})
		}
	case grantPolicy:
		if _, err := name.Policy(id); err != nil {
			return nil, err
		}
		call.Subjects = []gate.Subject{request.OnPolicy(policy.PolicyDelete, id)}
		call.Body = func(attempt *gate.Attempt) (fsm.Body, error) {
			var p fsm.Policy
			body, err := rule(attempt, fsm.ObjPolicy(id), func() string {
				p, _ = attempt.Store.Policy(id)
				return p.By
			}, &fsm.PolicyDelete{Name: id})
			if err != nil {
				return nil, err
			}
			// Remove only the policy's permit statements. Removing its forbid statements would
			// widen access.
			_, forbids, err := policy.Permits(policy.Source{Name: p.Name, Text: p.Text})
			if err != nil {
				return nil, apierror.Conflict("%v: replace the policy with `hizo policy put`, or delete it", err)
			}
			if forbids == "" {
				return body, nil
			}
			p.Text, p.By = forbids, attempt.Caller.Name
			p.MAC, err = attempt.MAC(p)
			return &fsm.PolicyPut{Policy: p}, err
		}
	default:
		return nil, none
	}
	if _, err := s.gate.Do(ctx, call); err != nil {
		return nil, err
	}
	return &hizov1.RevokeGrantResponse{}, nil
}
