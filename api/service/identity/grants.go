package identity

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/passkey"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/auditquery"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// Kinds of grants. A grant is a credential or a permission that a user created. A grant's name
// starts with one of these kinds, as in "password/alice".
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

// ListGrants lists the still valid credentials and permissions that a user created. It helps with
// offboarding, because the user may have kept those credentials or left a backdoor in a binding,
// issuer or policy. One-time links are omitted, because disabling the user invalidates them.
func (s *Service) ListGrants(ctx context.Context, req *hizov1.ListGrantsRequest) (*hizov1.ListGrantsResponse, error) {
	p, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	list := &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.UserList)}, Detail: "what " + p.String() + " made"}
	return gate.Read(ctx, s.gate, list, func(res *gate.Result) (*hizov1.ListGrantsResponse, error) {
		if _, ok := res.Store.User(p.Name); !ok {
			return nil, apierror.WithObject(apierror.New(hizov1.ReasonNotFound), "user "+p.Name)
		}
		l := grants{store: res.Store, now: res.Now, person: p.String()}
		l.addCredentials()
		l.addPasswords()
		l.addAccounts()
		l.addPasskeys()
		if err := l.addRules(); err != nil {
			return nil, err
		}
		sorted := request.SortedAfter(l.found, req.GetAfter(), (*hizov1.Grant).GetName)
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), sorted, request.AsIs)
		return &hizov1.ListGrantsResponse{Grants: items, Next: next}, nil
	})
}

// grants collects the credentials and permissions that one user created.
type grants struct {
	store  *fsm.Store
	now    int64
	person string
	found  []*hizov1.Grant
}

// add collects g if the `by` argument, which names g's creator, equals l.person.
func (l *grants) add(by string, g *hizov1.Grant) {
	if by == l.person {
		l.found = append(l.found, g)
	}
}

func (l *grants) addCredentials() {
	for _, id := range l.store.SecretIDs() {
		object, until, allows := fsm.ObjSecretID(id.Hash), id.Expires, "workload/"+id.Workload+" logs in once"
		if id.Used {
			token, _ := l.store.Token(id.UsedToken)
			until, allows = max(token.Expires, l.store.LeasesUntil(id.UsedToken),
				id.RetryUntil()), "workload/"+id.Workload+" has logged in"
		}
		if id.Uses != 0 {
			allows = fmt.Sprintf("workload/%s logs in: %d of %d times so far", id.Workload, id.Logins, id.Uses)
			if id.Logins > 0 {
				until = id.KeptUntil() // tokens issued through the secret id may stay valid until then
			}
		}
		if until > l.now {
			l.add(l.store.Origin(object).By, &hizov1.Grant{
				Name: grantName(grantSecretID, id.Hash), Allows: allows, ExpiresUnix: until / 1000,
				UsedUnix: l.lastUsed(object),
			})
		}
	}
	for _, c := range l.store.Certificates() {
		// Skip the certificates with which this user logs in, because disabling the user revokes
		// them.
		if object := fsm.ObjCertificate(c.Key); c.Expires > l.now && c.Principal != l.person {
			l.add(l.store.Origin(object).By, &hizov1.Grant{
				Name: grantName(grantCertificate, c.Key), Allows: c.Principal + " logs in",
				ExpiresUnix: c.Expires / 1000, UsedUnix: l.lastUsed(object),
			})
		}
	}
	for _, j := range l.store.JoinTokens() {
		if !j.Used && j.Expires > l.now {
			l.add(l.store.Origin(fsm.ObjJoinToken(j.Hash)).By, &hizov1.Grant{
				Name: grantName(grantJoinToken, j.Hash), Allows: "node/" + j.Node + " asks to join",
				ExpiresUnix: j.Expires / 1000,
			})
		}
	}
}

// addPasswords adds the passwords that the user set for other users, if they are still unchanged.
// It includes disabled users, whose passwords work again once they are re-enabled.
func (l *grants) addPasswords() {
	for _, u := range l.store.Users() {
		object := fsm.ObjUser(u.Name)
		if object != l.person && len(u.Password) > 0 {
			l.add(l.store.Origin(object).By, &hizov1.Grant{
				Name: grantPassword + "/" + u.Name, Allows: object + " logs in with a password that another user set",
				UsedUnix: l.lastUsed(object),
			})
		}
	}
}

// addAccounts adds the single sign-on accounts that were bound with one-time links created by the
// user. The user could have used such a link to bind their own account to someone else's identity.
func (l *grants) addAccounts() {
	for user, a := range l.store.SSOAccountsAfter("") {
		if object := fsm.ObjUser(user); object != l.person {
			l.add(a.By, &hizov1.Grant{
				Name: grantAccount + "/" + user, Allows: fmt.Sprintf("the account %q logs in as %s", a.Subject, object),
				UsedUnix: l.lastUsed(fsm.ObjSSOAccount(user)),
			})
		}
	}
}

// addPasskeys adds the passkeys that were enrolled with one-time links created by the user. The
// user could have used such a link to enroll their own passkey for someone else's identity.
func (l *grants) addPasskeys() {
	for _, u := range l.store.Users() {
		have, _ := l.store.Passkeys(u.Name)
		for _, k := range have.Keys {
			if object := fsm.ObjUser(u.Name); object != l.person {
				l.add(k.LinkBy, &hizov1.Grant{
					Name:   grantPasskey + "/" + u.Name + "/" + passkey.ID(k.Key),
					Allows: "signs the reveals and changes of " + object + " in the web UI",
				})
			}
		}
	}
}

// addRules adds the bindings, issuers and permit policies that the user created.
func (l *grants) addRules() error {
	used := make(map[string]int64) // time of last use, keyed by issuer name
	for _, b := range l.store.ClaimBindings() {
		at := l.lastUsed(fsm.ObjClaimBinding(b.Name))
		used[b.Issuer] = max(used[b.Issuer], at)
		l.add(b.By, &hizov1.Grant{
			Name: grantBinding + "/" + b.Name, Allows: "machines of issuer/" + b.Issuer + " log in as workload/" +
				b.Workload, UsedUnix: at,
		})
	}
	for _, i := range l.store.Issuers() {
		l.add(i.By, &hizov1.Grant{
			Name: grantIssuer + "/" + i.Name, Allows: "its signatures say which machine is which",
			UsedUnix: used[i.Name],
		})
	}
	wanted := make(map[string]*hizov1.Grant)
	for _, p := range l.store.Policies() {
		permits, _, err := policy.Permits(policy.Source{Name: p.Name, Text: p.Text})
		if p.By == l.person && (permits || err != nil) {
			wanted[p.Name] = &hizov1.Grant{
				Name: grantPolicy + "/" + p.Name, Allows: "permits what `hizo policy show " + p.Name + "` shows",
			}
			l.add(p.By, wanted[p.Name])
		}
	}
	// Find each policy's last use in the audit log. Every record names the policies that allowed or
	// denied its request.
	size := l.store.AuditSize()
	for rec, err := range l.store.AuditRecordsBackward(size-min(size, auditquery.SearchBudget), size) {
		if err != nil || len(wanted) == 0 {
			return err
		}
		for _, statement := range rec.Policies {
			if g := wanted[policy.PolicyOf(statement)]; g != nil {
				g.UsedUnix = rec.Time / 1000
				delete(wanted, policy.PolicyOf(statement))
			}
		}
	}
	return nil
}

func (l *grants) lastUsed(object string) int64 { return l.store.Origin(object).Used / 1000 }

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
	// rule returns `body`, a command that deletes a binding, issuer or policy. It fails if the
	// object's current creator, which `by` returns, is not the requested user.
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
			// Require the role explicitly. The policies let everyone revoke their own tokens, but
			// this call revokes the credentials of other principals.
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
			if err != nil || forbids == "" {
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
