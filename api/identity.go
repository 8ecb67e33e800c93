package api

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// identityService manages users, workloads, roles and their credentials.
type identityService struct {
	hizov1.UnimplementedIdentityServiceServer
	gate         *gate.Gate
	limits       *Limits
	passwords    *passwords
	certificates interface {
		IssueClientCertificate(principal string, request []byte, ttl time.Duration) ([]byte, fsm.Certificate, error)
	}
}

func user(n string) (name.Principal, error) {
	_, err := name.User(n)
	return name.Principal{Kind: name.KindUser, Name: n}, err
}

func workload(n string) (name.Principal, error) {
	_, err := name.Workload(n)
	return name.Principal{Kind: name.KindWorkload, Name: n}, err
}

// CreateUser makes a user, with a password or without.
func (s *identityService) CreateUser(ctx context.Context, req *hizov1.CreateUserRequest) (*hizov1.Identity, error) {
	p, err := user(req.GetName())
	if err != nil {
		return nil, err
	}
	if len(req.GetPassword()) > 0 {
		if err := auth.CheckPassword(p.Name, req.GetPassword()); err != nil {
			return nil, err
		}
	}
	password := s.passwords.new(ctx, req.GetPassword())
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.UserCreate, p)},
		Body: func(r *gate.Round) (fsm.Body, error) {
			u := fsm.User{Name: p.Name, Created: r.Now}
			err := password.set(r.View, &u)
			return &fsm.UserPut{User: u}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return identityOut(answer.Store, p), nil
}

// identityOut describes a principal as it is now.
func identityOut(store *fsm.Store, p name.Principal) *hizov1.Identity {
	out := &hizov1.Identity{Principal: p.String()}
	switch p.Kind {
	case name.KindUser:
		u, _ := store.User(p.Name)
		out.Disabled, out.CreatedUnix = u.Disabled, u.Created/1000
	case name.KindWorkload:
		w, _ := store.Workload(p.Name)
		out.Disabled, out.CreatedUnix = w.Disabled, w.Created/1000
	}
	for _, b := range store.Roles(p.String()) {
		out.Roles = append(out.Roles, b.Role)
	}
	return out
}

// ListUsers lists the users.
func (s *identityService) ListUsers(ctx context.Context, req *hizov1.ListIdentitiesRequest) (*hizov1.ListIdentitiesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.UserList)}}, func(a *gate.Answer) (*hizov1.ListIdentitiesResponse, error) {
		items, next := fillPage(s.limits.room(s.limits.ListPage), a.Store.UsersAfter(req.GetAfter()), func(u fsm.User) *hizov1.Identity {
			return identityOut(a.Store, name.Principal{Kind: name.KindUser, Name: u.Name})
		})
		return &hizov1.ListIdentitiesResponse{Identities: items, Next: next}, nil
	})
}

// ListWorkloads lists the workloads.
func (s *identityService) ListWorkloads(ctx context.Context, req *hizov1.ListIdentitiesRequest) (*hizov1.ListIdentitiesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.WorkloadList)}}, func(a *gate.Answer) (*hizov1.ListIdentitiesResponse, error) {
		items, next := fillPage(s.limits.room(s.limits.ListPage), a.Store.WorkloadsAfter(req.GetAfter()), func(w fsm.Workload) *hizov1.Identity {
			return identityOut(a.Store, name.Principal{Kind: name.KindWorkload, Name: w.Name})
		})
		return &hizov1.ListIdentitiesResponse{Identities: items, Next: next}, nil
	})
}

// DisableUser disables or enables a user. Disabling ends all its logins, certificates and secret ids.
func (s *identityService) DisableUser(ctx context.Context, req *hizov1.DisableRequest) (*hizov1.Identity, error) {
	p, err := user(req.GetName())
	if err != nil {
		return nil, err
	}
	return s.disable(ctx, req, p)
}

// DisableWorkload disables or enables a workload. Disabling ends all its logins, certificates and secret ids.
func (s *identityService) DisableWorkload(ctx context.Context, req *hizov1.DisableRequest) (*hizov1.Identity, error) {
	p, err := workload(req.GetName())
	if err != nil {
		return nil, err
	}
	return s.disable(ctx, req, p)
}

func (s *identityService) disable(ctx context.Context, req *hizov1.DisableRequest, p name.Principal) (*hizov1.Identity, error) {
	t := gate.OnIdentity(policy.UserDisable, p)
	t.Detail = "disable"
	if req.GetEnable() {
		t.Detail = "enable"
	}
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(r *gate.Round) (fsm.Body, error) {
			return disableBody(r, p, !req.GetEnable())
		},
	})
	if err != nil {
		return nil, err
	}
	return identityOut(answer.Store, p), nil
}

func disableBody(r *gate.Round, p name.Principal, disabled bool) (*fsm.PrincipalDisable, error) {
	r.DependOn(gate.ObjPrincipal(p))
	body := &fsm.PrincipalDisable{Principal: p.String(), Disabled: disabled}
	var err error
	switch p.Kind {
	case name.KindUser:
		u, ok := r.Store.User(p.Name)
		if !ok {
			return body, nil // Apply refuses it
		}
		if err := r.VerifyMAC(u, u.MAC, p.String()); err != nil {
			return nil, err
		}
		u.Disabled = body.Disabled
		body.MAC, err = r.MAC(u)
	default:
		w, ok := r.Store.Workload(p.Name)
		if !ok {
			return body, nil
		}
		if err := r.VerifyMAC(w, w.MAC, p.String()); err != nil {
			return nil, err
		}
		w.Disabled = body.Disabled
		body.MAC, err = r.MAC(w)
	}
	return body, err
}

// SetPassword changes a password. An empty password ends password logins. The user's other logins end, because somebody who had
// the old password may have made them. To change their own password, users give the current one, because a token alone may have
// been left open somewhere.
func (s *identityService) SetPassword(ctx context.Context, req *hizov1.SetPasswordRequest) (*hizov1.Identity, error) {
	p, err := user(req.GetName())
	if err != nil {
		return nil, err
	}
	if len(req.GetPassword()) > 0 {
		if err := auth.CheckPassword(p.Name, req.GetPassword()); err != nil {
			return nil, err
		}
	}
	password := s.passwords.new(ctx, req.GetPassword())
	current := &currentPassword{passwords: s.passwords, user: p, given: req.GetCurrent()}
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.PasswordSet, p)},
		Body: func(r *gate.Round) (fsm.Body, error) {
			return s.passwordBody(ctx, r, p, password, current)
		},
	})
	if err != nil {
		return nil, err
	}
	return identityOut(answer.Store, p), nil
}

// passwordBody makes the command that changes a password. Users who change their own prove it by the current one.
func (s *identityService) passwordBody(ctx context.Context, r *gate.Round, p name.Principal, password *newPassword, current *currentPassword) (fsm.Body, error) {
	r.DependOn(fsm.ObjUser(p.Name))
	body := &fsm.UserPut{Update: true, EndLogins: true}
	u, ok := r.Store.User(p.Name)
	if !ok {
		body.User = fsm.User{Name: p.Name}
		return body, nil // Apply refuses it
	}
	if err := r.VerifyMAC(u, u.MAC, p.String()); err != nil {
		return nil, err
	}
	if r.Caller.Principal == p {
		body.Keep = r.Caller.TokenHash[:]
		if err := current.prove(ctx, r, u); err != nil {
			return nil, err
		}
	}
	err := password.set(r.View, &u)
	body.User = u
	return body, err
}

// currentPassword proves that users change their password themselves.
type currentPassword struct {
	*passwords
	user   name.Principal
	given  []byte
	proven string // the hash that given was checked against
}

func (c *currentPassword) prove(ctx context.Context, r *gate.Round, u fsm.User) error {
	if r.IsRetry() {
		return nil // the first try has changed the password; Apply answers as it did then
	}
	if len(u.Password) == 0 {
		// There is nothing to prove it by. A SecurityEngineer could do the same by way of another account.
		if slices.Contains(r.Caller.Roles, policy.SecurityEngineer) {
			return nil
		}
		return gate.Deny("only the role %s can set the first password", policy.SecurityEngineer)
	}
	if len(c.given) == 0 {
		return apierror.Invalid("current", "give the current password to change your own")
	}
	hash, err := c.hashOf(r.View, u.Name)
	if err != nil || hash == c.proven {
		return err
	}
	if err := r.LimitGuess(c.user); err != nil { // a stolen token must not help to guess the password
		return err
	}
	ok, err := c.hasher.VerifyForChange(ctx, hash, c.given)
	if err != nil {
		return err
	}
	if !ok {
		return gate.Deny("the current password is wrong")
	}
	c.proven = hash
	return nil
}

// holder reads "alice" or "user/alice".
func holder(n string) (name.Principal, error) {
	if !strings.Contains(n, "/") {
		return user(n)
	}
	return name.ParsePrincipal(n)
}

// GrantRole gives a role to a user.
func (s *identityService) GrantRole(ctx context.Context, req *hizov1.RoleRequest) (*hizov1.RoleResponse, error) {
	return s.role(ctx, policy.RoleGrant, req, func(r *gate.Round, who string) (fsm.Body, error) {
		b := fsm.RoleBinding{Role: req.GetRole(), Principal: who, By: r.Caller.Name, Created: r.Now}
		var err error
		b.MAC, err = r.MAC(b)
		return &b, err
	})
}

// RevokeRole takes a role away.
func (s *identityService) RevokeRole(ctx context.Context, req *hizov1.RoleRequest) (*hizov1.RoleResponse, error) {
	return s.role(ctx, policy.RoleRevoke, req, func(_ *gate.Round, who string) (fsm.Body, error) {
		return &fsm.RoleRevoke{Role: req.GetRole(), Principal: who}, nil
	})
}

func (s *identityService) role(ctx context.Context, action policy.Action, req *hizov1.RoleRequest, body func(*gate.Round, string) (fsm.Body, error)) (*hizov1.RoleResponse, error) {
	p, err := holder(req.GetName())
	if err != nil {
		return nil, err
	}
	if !policy.IsRole(req.GetRole()) {
		return nil, apierror.Invalid("role", "there is no such role; the roles are %s", strings.Join(policy.Roles(), ", "))
	}
	if !policy.CanHold(p.Kind) {
		return nil, apierror.Invalid("name", "only users hold roles: grant a workload its references by a policy")
	}
	t := gate.Subject{Action: action, Resource: policy.Role(req.GetRole()), Name: p.String(), Detail: "role " + req.GetRole()}
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t},
		Body: func(r *gate.Round) (fsm.Body, error) {
			// The rule who grants roles is not a policy, so that no mistake in a policy can change it.
			if !policy.CanGrant(r.Caller.Roles, req.GetRole()) {
				return nil, gate.Deny("only the role %s can grant and revoke roles", policy.SecurityEngineer)
			}
			return body(r, p.String())
		},
	})
	if err != nil {
		return nil, err
	}
	out := &hizov1.RoleResponse{}
	for _, b := range answer.Store.Roles(p.String()) {
		out.Roles = append(out.Roles, b.Role)
	}
	return out, nil
}

// ListRoles lists who holds which role.
func (s *identityService) ListRoles(ctx context.Context, req *hizov1.ListRolesRequest) (*hizov1.ListRolesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: []gate.Subject{gate.OnSystem(policy.RoleList)}}, func(answer *gate.Answer) (*hizov1.ListRolesResponse, error) {
		bindings := sortedAfter(answer.Store.Bindings(), req.GetAfter(), func(b fsm.RoleBinding) string { return b.Role + " " + b.Principal })
		items, next := fillPage(s.limits.room(s.limits.ListPage), bindings, func(b fsm.RoleBinding) *hizov1.ListRolesResponse_Binding {
			return &hizov1.ListRolesResponse_Binding{Role: b.Role, Principal: b.Principal, By: b.By, CreatedUnix: b.Created / 1000}
		})
		return &hizov1.ListRolesResponse{Bindings: items, Next: next}, nil
	})
}

// CreateWorkload makes an identity for machines. Policies and pipelines say which values it may have injected.
func (s *identityService) CreateWorkload(ctx context.Context, req *hizov1.CreateWorkloadRequest) (*hizov1.Identity, error) {
	p, err := workload(req.GetName())
	if err != nil {
		return nil, err
	}
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.WorkloadCreate, p)},
		Body: func(r *gate.Round) (fsm.Body, error) {
			w := fsm.Workload{Name: p.Name, Created: r.Now}
			var err error
			w.MAC, err = r.MAC(w)
			return &fsm.WorkloadPut{Workload: w}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return identityOut(answer.Store, p), nil
}

// CreateSecretID makes a secret id, which works once. The state holds only its hash. The secret id is computed from the request id
// and the MAC key of the keyring, so a retry returns the same one, also from another leader.
func (s *identityService) CreateSecretID(ctx context.Context, req *hizov1.CreateSecretIDRequest) (*hizov1.CreateSecretIDResponse, error) {
	p, err := workload(req.GetWorkload())
	if err != nil {
		return nil, err
	}
	ttl, err := lifetime(req.GetTtlSeconds(), 30*24*time.Hour)
	if err != nil {
		return nil, err
	}
	var detail string
	if req.GetUses() > 1 {
		detail = fmt.Sprintf("for %d logins", req.GetUses())
	}
	var text auth.Token
	var expires int64
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Detail: detail,
		Subjects: []gate.Subject{gate.OnIdentity(policy.WorkloadSecretID, p)},
		Body: func(r *gate.Round) (fsm.Body, error) {
			seed, err := r.Keys.MAC(r.Cluster.MACGeneration, "hizo/secret-id/v1",
				aad.Tuple("hizo/secret-id/v1", []byte(r.Caller.Name), r.RequestID[:], []byte(p.Name)))
			if err != nil {
				return nil, err
			}
			defer secret.New(seed).Wipe()
			text = auth.DeriveToken(auth.SecretID, seed)
			hash := text.Hash()
			expires = r.Now + ttl.Milliseconds()
			id := fsm.SecretID{Hash: hash[:], Workload: p.Name, Expires: expires}
			if req.GetUses() > 1 {
				id.Uses = req.GetUses()
			}
			id.MAC, err = r.MAC(id)
			return &fsm.SecretIDPut{SecretID: id}, err
		},
	})
	if err != nil {
		return nil, err
	}
	if answer.Duplicate {
		hash := text.Hash()
		stored, ok := answer.Store.SecretID(hash[:])
		if !ok {
			return nil, apierror.New(hizov1.ReasonAnswerLost)
		}
		expires = stored.Expires
	}
	return &hizov1.CreateSecretIDResponse{SecretId: text.Reveal(), ExpiresUnix: expires / 1000}, nil
}

// maxCertificateTTL bounds client certificates.
const maxCertificateTTL = 365 * 24 * time.Hour

// IssueCertificate signs a client certificate. After its record has committed, the owner of the key may log in.
func (s *identityService) IssueCertificate(ctx context.Context, req *hizov1.IssueCertificateRequest) (*hizov1.IssueCertificateResponse, error) {
	p, err := name.ParsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	if p.Kind == name.KindNode {
		return nil, apierror.Invalid("principal", "nodes get their certificates by themselves: name a user or a workload")
	}
	seconds := req.GetTtlSeconds()
	if seconds == 0 {
		seconds = int64(gate.MaxTokenTTL / time.Second)
	}
	ttl, err := lifetime(seconds, maxCertificateTTL)
	if err != nil {
		return nil, err
	}
	if len(req.GetCsr()) > 8<<10 {
		return nil, apierror.Invalid("csr", "the certificate request has more than 8 KiB: send a PKCS#10 request in DER")
	}
	var chain []byte
	answer, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.CertificateIssue, p)},
		Body: func(*gate.Round) (fsm.Body, error) {
			pem, body, err := s.certificates.IssueClientCertificate(p.String(), req.GetCsr(), ttl)
			chain = pem
			return &body, err
		},
	})
	if err != nil {
		return nil, err
	}
	// A retry gets another certificate for the same key. The state knows only the key.
	return &hizov1.IssueCertificateResponse{ChainPem: chain, ExpiresUnix: (answer.Now + ttl.Milliseconds()) / 1000}, nil
}

// RevokeTokens ends every login of a principal at once. Its client certificates and secret ids end too. A user can log in again
// by password, and a workload by its identity provider.
func (s *identityService) RevokeTokens(ctx context.Context, req *hizov1.RevokeTokensRequest) (*hizov1.RevokeTokensResponse, error) {
	p, err := holder(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.TokenRevoke, p)},
		Body: func(*gate.Round) (fsm.Body, error) {
			return &fsm.TokenRevoke{Principal: p.String(), Credentials: true}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RevokeTokensResponse{}, nil
}
