// Package identity implements IdentityService, which manages users, workloads, their roles and
// their credentials. It also lists and revokes the access that a user has granted to others
// (grants.go).
package identity

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// CA issues client certificates; cluster.KeyManager implements it.
type CA interface {
	IssueClientCertificate(principal string, request []byte, ttl time.Duration) ([]byte, fsm.Certificate, error)
}

// Config holds the dependencies of a Service.
type Config struct {
	Gate      *gate.Gate
	Limits    *request.Limits
	Passwords *account.Passwords
	CA        CA
}

// Service implements hizov1.IdentityServiceServer.
type Service struct {
	hizov1.UnimplementedIdentityServiceServer
	gate         *gate.Gate
	limits       *request.Limits
	passwords    *account.Passwords
	certificates CA
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:         c.Gate,
		limits:       c.Limits,
		passwords:    c.Passwords,
		certificates: c.CA,
	}
}

// CreateUser creates a user, with an optional password.
func (s *Service) CreateUser(ctx context.Context, req *hizov1.CreateUserRequest) (*hizov1.Identity, error) {
	p, err := request.ParseUser(req.GetName())
	if err != nil {
		return nil, err
	}
	if len(req.GetPassword()) > 0 {
		if err := auth.CheckPassword(p.Name, req.GetPassword()); err != nil {
			return nil, err
		}
	}
	password := s.passwords.Prepare(ctx, req.GetPassword())
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.UserCreate, p)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			u := fsm.User{Name: p.Name, Created: a.Now}
			err := password.Apply(a.View, &u)
			return &fsm.UserPut{User: u}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return identityToProto(res.Store, p), nil
}

// identityToProto returns the current state of a principal.
func identityToProto(store *fsm.Store, p name.Principal) *hizov1.Identity {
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
	out.VaultRoles = account.RolesToProto(store.AllVaultRoles(p.String()))
	return out
}

// ListUsers lists the users.
func (s *Service) ListUsers(
	ctx context.Context, req *hizov1.ListIdentitiesRequest,
) (*hizov1.ListIdentitiesResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.UserList)},
	}, func(res *gate.Result) (*hizov1.ListIdentitiesResponse, error) {
		items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), res.Store.UsersAfter(req.GetAfter()),
			func(u fsm.User) *hizov1.Identity {
				return identityToProto(res.Store, name.Principal{Kind: name.KindUser, Name: u.Name})
			})
		return &hizov1.ListIdentitiesResponse{Identities: items, Next: next}, nil
	})
}

// ListWorkloads lists the workloads of a vault, or of all vaults of the caller.
func (s *Service) ListWorkloads(
	ctx context.Context, req *hizov1.ListIdentitiesRequest,
) (*hizov1.ListIdentitiesResponse, error) {
	return request.ListInVaults(ctx, s.gate, policy.WorkloadList, req.GetVault(), req.GetAfter(),
		(*fsm.Store).WorkloadsAfter, func(res *gate.Result, list iter.Seq2[string, fsm.Workload]) *hizov1.ListIdentitiesResponse {
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage), list, func(w fsm.Workload) *hizov1.Identity {
				return identityToProto(res.Store, name.Principal{Kind: name.KindWorkload, Name: w.Name})
			})
			return &hizov1.ListIdentitiesResponse{Identities: items, Next: next}
		})
}

// DisableUser disables or enables a user. Disabling revokes all of the user's tokens, certificates
// and secret IDs.
func (s *Service) DisableUser(ctx context.Context, req *hizov1.DisableRequest) (*hizov1.Identity, error) {
	p, err := request.ParseUser(req.GetName())
	if err != nil {
		return nil, err
	}
	return s.disable(ctx, req, p)
}

// DisableWorkload disables or enables a workload. Disabling revokes all its tokens, certificates
// and secret ids.
func (s *Service) DisableWorkload(ctx context.Context, req *hizov1.DisableRequest) (*hizov1.Identity, error) {
	p, err := request.ParseWorkload(req.GetName())
	if err != nil {
		return nil, err
	}
	return s.disable(ctx, req, p)
}

func (s *Service) disable(ctx context.Context, req *hizov1.DisableRequest, p name.Principal) (*hizov1.Identity, error) {
	t := gate.OnIdentity(policy.UserDisable, p)
	t.Detail = "disable"
	if req.GetEnable() {
		t.Detail = "enable"
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: []gate.Subject{t}, Removes: !req.GetEnable(),
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			return disableBody(a, p, !req.GetEnable())
		},
	})
	if err != nil {
		return nil, err
	}
	return identityToProto(res.Store, p), nil
}

func disableBody(a *gate.Attempt, p name.Principal, disabled bool) (*fsm.PrincipalDisable, error) {
	a.DependOn(gate.ObjPrincipal(p))
	body := &fsm.PrincipalDisable{Principal: p.String(), Disabled: disabled}
	var err error
	switch p.Kind {
	case name.KindUser:
		u, ok := a.Store.User(p.Name)
		if !ok {
			return body, nil // the principal does not exist, so the state machine will reject the command
		}
		if err := a.VerifyMAC(u, u.MAC, p.String()); err != nil {
			return nil, err
		}
		u.Disabled = body.Disabled
		body.MAC, err = a.MAC(u)
	default:
		w, ok := a.Store.Workload(p.Name)
		if !ok {
			return body, nil
		}
		if err := a.VerifyMAC(w, w.MAC, p.String()); err != nil {
			return nil, err
		}
		w.Disabled = body.Disabled
		body.MAC, err = a.MAC(w)
	}
	return body, err
}

// SetPassword changes a user's password and revokes the user's tokens. An empty password disables
// password login. Users who change their own password must also supply the current password, and
// the token that they use for this call stays valid.
func (s *Service) SetPassword(ctx context.Context, req *hizov1.SetPasswordRequest) (*hizov1.Identity, error) {
	p, err := request.ParseUser(req.GetName())
	if err != nil {
		return nil, err
	}
	if len(req.GetPassword()) > 0 {
		if err := auth.CheckPassword(p.Name, req.GetPassword()); err != nil {
			return nil, err
		}
	}
	password := s.passwords.Prepare(ctx, req.GetPassword())
	current := &currentPassword{Passwords: s.passwords, user: p, given: req.GetCurrent()}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.PasswordSet, p)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			return s.passwordBody(ctx, a, p, password, current)
		},
	})
	if err != nil {
		return nil, err
	}
	return identityToProto(res.Store, p), nil
}

// passwordBody returns the command that changes a password. If callers change their own password,
// it first verifies their current password.
func (s *Service) passwordBody(
	ctx context.Context, a *gate.Attempt, p name.Principal, password *account.NewPassword, current *currentPassword,
) (fsm.Body, error) {
	if a.IsRetry() {
		// The gate discards this error and returns the result of the original request. Return
		// before hashing any password, because retries are not charged to the rate limit on
		// password guesses.
		return nil, apierror.New(hizov1.ReasonSuperseded)
	}
	a.DependOn(fsm.ObjUser(p.Name))
	body := &fsm.UserPut{Update: true, RevokeTokens: true}
	u, ok := a.Store.User(p.Name)
	if !ok {
		body.User = fsm.User{Name: p.Name}
		return body, nil // the user does not exist, so the state machine will reject the command
	}
	if err := a.VerifyMAC(u, u.MAC, p.String()); err != nil {
		return nil, err
	}
	if a.Caller.Principal == p {
		body.Keep = a.Caller.TokenHash[:]
		if err := current.verify(ctx, a, u); err != nil {
			return nil, err
		}
	}
	err := password.Apply(a.View, &u)
	body.User = u
	return body, err
}

// currentPassword verifies the current password of a user who changes their own password.
type currentPassword struct {
	*account.Passwords
	user   name.Principal
	given  []byte
	proven string // stored hash that the supplied password was verified against
}

func (c *currentPassword) verify(ctx context.Context, a *gate.Attempt, u fsm.User) error {
	if len(u.Password) == 0 {
		// The user has no password yet, so there is nothing to verify. Only SecurityEngineers may
		// set their own first password. They are allowed to because they could set it from another
		// account anyway.
		if slices.Contains(a.Caller.Roles, policy.SecurityEngineer) {
			return nil
		}
		return gate.Deny("only the role %s can set the first password", policy.SecurityEngineer)
	}
	if len(c.given) == 0 {
		return apierror.Invalid("current", "give the current password to change your own")
	}
	hash, err := c.StoredHash(a.View, u.Name)
	if err != nil || hash == c.proven {
		return err
	}
	// rate-limit like a login, so that a stolen token cannot be used to guess the password
	if err := a.LimitPasswordCheck(c.user); err != nil {
		return err
	}
	ok, err := c.Hasher.VerifyForChange(ctx, hash, c.given)
	if err != nil {
		return err
	}
	if !ok {
		return gate.Deny("the current password is wrong")
	}
	c.proven = hash
	return nil
}

// parsePrincipal parses a name of the form "alice" or "user/alice".
func parsePrincipal(n string) (name.Principal, error) {
	if !strings.Contains(n, "/") {
		return request.ParseUser(n)
	}
	return name.ParsePrincipal(n)
}

// CreateWorkload creates a machine identity. Policies and pipelines determine which values it can
// inject.
func (s *Service) CreateWorkload(ctx context.Context, req *hizov1.CreateWorkloadRequest) (*hizov1.Identity, error) {
	p, err := request.ParseWorkload(req.GetName())
	if err != nil {
		return nil, err
	}
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.WorkloadCreate, p)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			_, err := a.FindVault(p.Vault())
			if err != nil {
				return nil, err
			}
			w := fsm.Workload{Name: p.Name, Created: a.Now}
			w.MAC, err = a.MAC(w)
			return &fsm.WorkloadPut{Workload: w}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return identityToProto(res.Store, p), nil
}

// CreateSecretID creates a secret ID, which is a login credential for a workload. A secret ID is
// single-use by default, and only its hash is stored. It is derived from the request ID with a
// secret key, so a retry returns the same secret ID, even on another leader.
func (s *Service) CreateSecretID(
	ctx context.Context, req *hizov1.CreateSecretIDRequest,
) (*hizov1.CreateSecretIDResponse, error) {
	p, err := request.ParseWorkload(req.GetWorkload())
	if err != nil {
		return nil, err
	}
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), 30*24*time.Hour)
	if err != nil {
		return nil, err
	}
	var detail string
	if req.GetUses() > 1 {
		detail = fmt.Sprintf("for %d logins", req.GetUses())
	}
	var text auth.Token
	var expires int64
	res, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Detail: detail,
		Subjects: []gate.Subject{gate.OnIdentity(policy.WorkloadSecretID, p)},
		Body: func(a *gate.Attempt) (fsm.Body, error) {
			seed, err := a.Keys.MAC(a.Cluster.MACGeneration, "hizo/secret-id/v1",
				aad.Tuple("hizo/secret-id/v1", []byte(a.Caller.Name), a.RequestID[:], []byte(p.Name)))
			if err != nil {
				return nil, err
			}
			defer secret.New(seed).Wipe()
			text = auth.DeriveToken(auth.SecretID, seed)
			hash := text.Hash()
			expires = a.Now + ttl.Milliseconds()
			id := fsm.SecretID{Hash: hash[:], Workload: p.Name, Expires: expires}
			if req.GetUses() > 1 {
				id.Uses = req.GetUses()
			}
			id.MAC, err = a.MAC(id)
			return &fsm.SecretIDPut{SecretID: id}, err
		},
	})
	if err != nil {
		return nil, err
	}
	if res.Duplicate {
		hash := text.Hash()
		stored, ok := res.Store.SecretID(hash[:])
		if !ok {
			return nil, apierror.New(hizov1.ReasonResponseLost)
		}
		expires = stored.Expires
	}
	return &hizov1.CreateSecretIDResponse{SecretId: text.Reveal(), ExpiresUnix: expires / 1000}, nil
}

// maxCertificateTTL is the maximum lifetime of a client certificate.
const maxCertificateTTL = 365 * 24 * time.Hour

// IssueCertificate signs a client certificate. The certificate can be used to log in once the Raft
// command that registers its public key has committed.
func (s *Service) IssueCertificate(
	ctx context.Context, req *hizov1.IssueCertificateRequest,
) (*hizov1.IssueCertificateResponse, error) {
	p, err := name.ParsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	if p.Kind == name.KindNode {
		return nil, apierror.Invalid("principal",
			"nodes get their certificates by themselves: name a user or a workload")
	}
	seconds := req.GetTtlSeconds()
	if seconds == 0 {
		seconds = int64(gate.MaxTokenTTL / time.Second)
	}
	ttl, err := request.ParseTTL(seconds, maxCertificateTTL)
	if err != nil {
		return nil, err
	}
	if len(req.GetCsr()) > 8<<10 {
		return nil, apierror.Invalid("csr",
			"the certificate request has more than 8 KiB: send a PKCS#10 request in DER")
	}
	var chain []byte
	call := &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.CertificateIssue, p)},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			pem, body, err := s.certificates.IssueClientCertificate(p.String(), req.GetCsr(), ttl)
			chain = pem
			return &body, err
		},
	}
	call.Prepare = objectIfExists(call, p, "a certificate for this key")
	res, err := s.gate.Do(ctx, call)
	if err != nil {
		return nil, err
	}
	// A retry returns a new certificate for the same key. Both certificates work, because the
	// cluster recognizes a certificate by its public key alone.
	return &hizov1.IssueCertificateResponse{ChainPem: chain, ExpiresUnix: (res.Now + ttl.Milliseconds()) / 1000}, nil
}

// RevokeTokens revokes all tokens, client certificates and secret IDs of a principal. Afterward, a
// user can still log in with a password, and a workload can still log in through its identity
// provider.
func (s *Service) RevokeTokens(
	ctx context.Context, req *hizov1.RevokeTokensRequest,
) (*hizov1.RevokeTokensResponse, error) {
	p, err := parsePrincipal(req.GetPrincipal())
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req,
		Subjects: []gate.Subject{gate.OnIdentity(policy.TokenRevoke, p)},
		Body: func(*gate.Attempt) (fsm.Body, error) {
			return &fsm.TokenRevoke{Principal: p.String(), Credentials: true}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	return &hizov1.RevokeTokensResponse{}, nil
}

// objectIfExists returns a gate.Call.Prepare function that chooses the name to show in NOT_FOUND
// and EXISTS errors. The errors name `object` if the principal p exists, and name p otherwise.
func objectIfExists(call *gate.Call, p name.Principal, object string) func(*gate.Attempt) error {
	return func(a *gate.Attempt) error {
		call.Object = ""
		if a.Store.Index(gate.ObjPrincipal(p)) != 0 {
			call.Object = object
		}
		return nil
	}
}
