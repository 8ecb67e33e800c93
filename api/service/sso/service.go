// Package sso implements SSOService, which configures the OIDC provider for single sign-on, binds
// users to their accounts at that provider, and logs them in (login.go).
package sso

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/auth/sso"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// Config holds the dependencies of a Service.
type Config struct {
	Gate          *gate.Gate
	Limits        *request.Limits
	Probes        request.Slots // limits the calls that contact another server on demand
	Federation    *federation.Federation
	KnownNetworks *limit.KnownNetworks // client networks from which someone has recently logged in
	Clock         func() time.Time
	RedirectURL   string // OIDC callback of the web UI; empty if the web UI is disabled
}

// Service implements hizov1.SSOServiceServer.
type Service struct {
	hizov1.UnimplementedSSOServiceServer
	gate        *gate.Gate
	limits      *request.Limits
	probes      request.Slots
	federation  *federation.Federation
	logins      *sso.Logins
	redirectURL string // empty if the web UI is disabled

	mu       sync.Mutex
	provider *issuer.Provider // caches the provider's OIDC discovery document and signing keys
	version  uint64           // value of fsm.SSOProvider.Changed when provider was cached
}

// New returns the service.
func New(c Config) *Service {
	return &Service{
		gate:        c.Gate,
		limits:      c.Limits,
		probes:      c.Probes,
		federation:  c.Federation,
		redirectURL: c.RedirectURL,
		logins:      sso.New(c.KnownNetworks, c.Clock),
	}
}

const maxClientSecret = 1 << 10 // in bytes

// onSSO returns the permission to check for an action on the SSO provider. SSO has no policy
// actions of its own, and reuses the actions for JWT issuers and bindings.
func onSSO(action policy.Action) []gate.Subject {
	return []gate.Subject{{Action: action, Resource: policy.System(), Name: fsm.ObjSSO}}
}

func clientSecretBind(p fsm.SSOProvider) []byte { return []byte("hizo/sso/secret/v1/" + p.URL) }

func deviceSecretBind(p fsm.SSOProvider) []byte { return []byte("hizo/sso/device-secret/v1/" + p.URL) }

func errNoProvider() error {
	return apierror.NotFound("single sign-on is off: a SecurityEngineer sets it up with `hizo auth sso put`")
}

// PutProvider configures the SSO provider. It always discards the old client secrets. Otherwise a
// caller could obtain them by pointing the provider URL at another server.
func (s *Service) PutProvider(ctx context.Context, req *hizov1.PutProviderRequest) (*hizov1.SSOProvider, error) {
	if len(req.GetClientSecret()) > maxClientSecret {
		return nil, apierror.Invalid("client_secret", "a client secret has at most %d bytes", maxClientSecret)
	}
	if len(req.GetDeviceClientSecret()) > maxClientSecret {
		return nil, apierror.Invalid("device_client_secret", "a client secret has at most %d bytes", maxClientSecret)
	}
	in := req.GetProvider()
	p := fsm.SSOProvider{
		URL: in.GetUrl(), ClientID: in.GetClientId(), CA: in.GetCa(), Local: in.GetAllowLocal(),
		DeviceCode:      in.GetDeviceCode() || in.GetDeviceCodeForEngineers() || in.GetDeviceClientId() != "",
		DeviceEngineers: in.GetDeviceCodeForEngineers(), DeviceClientID: in.GetDeviceClientId(),
		GroupsClaim: in.GetGroupsClaim(), Admit: in.GetAdmit(),
		Scopes: slices.DeleteFunc(slices.Clone(in.GetScopes()), func(s string) bool { return s == "openid" }),
	}
	if err := checkAdmit(&p); err != nil {
		return nil, err
	}
	if len(p.Admit) > 0 && !slices.Contains(p.Scopes, "profile") {
		p.Scopes = append(p.Scopes, "profile") // for the claim from which new users are named
	}
	var warning string
	// The check contacts the provider, so run it only after the caller is authorized.
	try := sync.OnceValue(func() error {
		provider, err := s.federation.NewProvider(p, secret.New([]byte(req.GetClientSecret())),
			secret.New([]byte(req.GetDeviceClientSecret())))
		if err != nil {
			return err
		}
		slot, err := s.probes.Acquire(ctx, gate.Account{Principal: p.By}, 1)
		if err != nil {
			return err
		}
		defer slot.Release()
		warning, err = provider.Check(ctx, s.redirectURL, p.DeviceCode)
		return err
	})
	detail := fmt.Sprintf("%s, client %s, device code %t, for SecurityEngineers %t",
		request.Truncate(p.URL, issuer.MaxURL), request.Truncate(p.ClientID, issuer.MaxAudience), p.DeviceCode,
		p.DeviceEngineers)
	if p.DeviceClientID != "" {
		detail += ", device client " + request.Truncate(p.DeviceClientID, issuer.MaxAudience)
	}
	if len(p.CA) > 0 {
		detail += fmt.Sprintf(", CA sha256:%x", sha256.Sum256(p.CA))
	}
	if p.GroupsClaim != "" {
		detail += fmt.Sprintf(", groups claim %.256q, admits %q", p.GroupsClaim, p.Admit)
	}
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: onSSO(policy.IssuerPut), Detail: detail,
		Body: func(a *gate.Attempt) (_ fsm.Body, err error) {
			p.By = a.Caller.Name
			if err := try(); err != nil {
				return nil, err
			}
			if p.ClientSecret, err = envelope.SealAudit(a.Keys, a.Cluster.AuditGeneration, clientSecretBind(p),
				[]byte(req.GetClientSecret())); err != nil {
				return nil, err
			}
			if p.DeviceClientSecret, err = envelope.SealAudit(a.Keys, a.Cluster.AuditGeneration, deviceSecretBind(p),
				[]byte(req.GetDeviceClientSecret())); err != nil {
				return nil, err
			}
			p.MAC, err = a.MAC(p)
			return new(p), err
		},
	})
	if err != nil {
		return nil, err
	}
	out := s.providerToProto(p)
	out.Warning = warning
	return out, nil
}

func (s *Service) providerToProto(p fsm.SSOProvider) *hizov1.SSOProvider {
	return &hizov1.SSOProvider{
		Url: p.URL, ClientId: p.ClientID, Ca: p.CA, AllowLocal: p.Local, DeviceCode: p.DeviceCode,
		DeviceCodeForEngineers: p.DeviceEngineers, DeviceClientId: p.DeviceClientID,
		By: p.By, RedirectUrl: s.redirectURL, Scopes: p.Scopes, GroupsClaim: p.GroupsClaim, Admit: p.Admit,
	}
}

// GetProvider returns the provider without its client secrets.
func (s *Service) GetProvider(ctx context.Context, _ *hizov1.GetProviderRequest) (*hizov1.SSOProvider, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: onSSO(policy.IssuerGet)},
		func(res *gate.Result) (*hizov1.SSOProvider, error) {
			p, ok := res.Store.SSOProvider()
			if !ok {
				return nil, errNoProvider()
			}
			return s.providerToProto(p), nil
		})
}

// DeleteProvider disables single sign-on.
func (s *Service) DeleteProvider(
	ctx context.Context, req *hizov1.DeleteProviderRequest,
) (*hizov1.DeleteProviderResponse, error) {
	_, err := s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: onSSO(policy.IssuerDelete), Object: "single sign-on provider",
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.SSODelete{}, nil },
	})
	return &hizov1.DeleteProviderResponse{}, err
}

// ListAccounts lists the SSO accounts, ordered by user name.
func (s *Service) ListAccounts(
	ctx context.Context, req *hizov1.ListAccountsRequest,
) (*hizov1.ListAccountsResponse, error) {
	return gate.Read(ctx, s.gate, &gate.Call{Subjects: onSSO(policy.BindingList)},
		func(res *gate.Result) (*hizov1.ListAccountsResponse, error) {
			items, next := request.FillPage(s.limits.NewPage(s.limits.ListPage),
				res.Store.SSOAccountsAfter(req.GetAfter()),
				func(a fsm.SSOAccount) *hizov1.SSOAccount {
					return &hizov1.SSOAccount{
						User: a.User, Issuer: a.Issuer, Subject: a.Subject, CreatedUnix: a.Created / 1000,
					}
				})
			return &hizov1.ListAccountsResponse{Accounts: items, Next: next}, nil
		})
}

// Unbind disconnects a user from their provider account.
func (s *Service) Unbind(ctx context.Context, req *hizov1.UnbindRequest) (*hizov1.UnbindResponse, error) {
	p, err := request.ParseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	_, err = s.gate.Do(ctx, &gate.Call{
		Mutation: req, Subjects: request.OnSSOAccount(p), Object: "single sign-on account of " + p.String(),
		Body: func(*gate.Attempt) (fsm.Body, error) { return &fsm.SSOUnbind{User: p.Name}, nil },
	})
	return &hizov1.UnbindResponse{}, err
}

// Probe tests whether the provider's keys can be fetched. The test succeeds if single sign-on is
// off. See issuer.Issuer.Probe.
func (s *Service) Probe(v gate.View) (issuer.Probe, error) {
	p, ok := v.Store.SSOProvider()
	if !ok {
		return issuer.Probe{}, nil
	}
	provider, err := s.loadProvider(v, p)
	if err != nil {
		return issuer.Probe{}, err
	}
	return provider.Probe(), nil
}
