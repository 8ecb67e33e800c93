package sso

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/auth/sso"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// maxSSOLogin is the maximum lifetime of a single sign-on login. It bounds how long a user can stay
// logged in after the provider has disabled the account.
const maxSSOLogin = 8 * time.Hour

// Reasons for denying a user whom the provider has authenticated.
const (
	whyUnbound  issuer.Why = "the account is bound to no enabled user"
	whyTaken    issuer.Why = "the account is bound to another user"
	whyLink     issuer.Why = "the link is used, expired, or not for an account"
	whyEngineer issuer.Why = "device codes are off for SecurityEngineers"

	whyNotAdmitted issuer.Why = "the account is in no admitted group"
	whyNoGroups    issuer.Why = "the identity provider has sent no groups"
	whyNameTaken   issuer.Why = "the name for the account's new user is taken"
)

// errSSO returns the error for a failed SSO login.
func errSSO(r *issuer.Rejection) error {
	next := "begin again, and tell a SecurityEngineer if it fails again"
	switch r.Why {
	case issuer.Denied:
		next = "begin again and approve the login, or ask the provider's administrator for access"
	case issuer.WrongClient, issuer.WrongRequest, issuer.NoDeviceCode, issuer.NoIDToken:
		next = "ask a SecurityEngineer to check the client's settings at the provider, and to run `hizo auth sso put`"
	case sso.Busy:
		return apierror.RateLimited(5 * time.Second)
	case whyUnbound, whyLink, whyNameTaken:
		next = "ask a SecurityEngineer for a one-time link that binds your account"
	case whyNotAdmitted:
		next = "ask to join an admitted group, or ask a SecurityEngineer for a one-time link that binds your account"
	case whyNoGroups, issuer.BadGroups:
		next = "ask a SecurityEngineer to check that the provider puts your groups into the ID token, and the flags --groups-claim and --scope of `hizo auth sso put`"
	case issuer.TooManyGroups:
		next = fmt.Sprintf("a login has at most %d, and Entra ID sends none above 200; ask the provider's administrator to send fewer, or to assign application roles for `hizo auth sso put --groups-claim roles`", issuer.MaxGroups)
	case whyEngineer:
		next = "use the web UI, a password or a certificate, or see `hizo auth sso put --help`"
	case whyTaken:
		next = "use another account, or ask a SecurityEngineer for `hizo auth sso unbind`"
	}
	return apierror.Newf(hizov1.ReasonUnauthenticated, "single sign-on failed (%s): %s", r.Describe(), next)
}

// ssoCall holds the state of one RPC in an SSO login flow.
type ssoCall struct {
	sso.Cluster
	gate      *gate.Gate
	attempt   *gate.Attempt
	method    string
	issuer    string
	engineers bool     // whether cluster-wide SecurityEngineers may use this login method
	admit     []string // see fsm.SSOProvider.Admit
}

// GetSSOStatus reports whether single sign-on is configured, for the login page.
func (s *Service) GetSSOStatus(
	ctx context.Context, _ *hizov1.GetSSOStatusRequest,
) (*hizov1.GetSSOStatusResponse, error) {
	a, err := s.gate.BeginLogin(ctx)
	if err != nil {
		return nil, err
	}
	_, ok := a.Store.SSOProvider()
	return &hizov1.GetSSOStatusResponse{Enabled: ok}, nil
}

func (s *Service) beginCall(ctx context.Context, method string) (*ssoCall, error) {
	a, err := s.gate.BeginLogin(ctx)
	if err != nil {
		return nil, err
	}
	p, ok := a.Store.SSOProvider()
	switch {
	case !ok:
		return nil, errNoProvider()
	case (gate.WebOrigin(ctx) != "") != (method == gate.MethodSSO):
		return nil, apierror.Newf(hizov1.ReasonPermissionDenied,
			"this kind of login does not work on this port: use the web UI, or `hizo login --sso`")
	case method == gate.MethodDevice && !p.DeviceCode:
		return nil, apierror.NotFound("single sign-on is off for the command line: a SecurityEngineer allows it with `hizo auth sso put --device-code`")
	}
	provider, err := s.loadProvider(a.View, p)
	return &ssoCall{gate: s.gate, attempt: a, method: method, issuer: p.URL, engineers: method == gate.MethodSSO ||
		p.DeviceEngineers, admit: p.Admit, Cluster: sso.Cluster{
		Provider: provider, Version: p.Changed, Now: a.Now, From: gate.ClientAddr(ctx),
		Key: func(id string) ([]byte, error) {
			return a.Keys.MAC(a.Cluster.MACGeneration, "hizo/sso/ticket/v1", []byte(id))
		},
	}}, err
}

func (s *Service) loadProvider(v gate.View, p fsm.SSOProvider) (*issuer.Provider, error) {
	if err := v.VerifyMAC(p, p.MAC, fsm.ObjSSO); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.provider != nil && s.version == p.Changed {
		return s.provider, nil
	}
	plain, err := envelope.OpenAudit(v.Keys, clientSecretBind(p), p.ClientSecret)
	if err != nil {
		return nil, err
	}
	device, err := envelope.OpenAudit(v.Keys, deviceSecretBind(p), p.DeviceClientSecret)
	if err != nil {
		return nil, err
	}
	s.provider, err = s.federation.NewProvider(p, secret.New(plain), secret.New(device))
	s.version = p.Changed
	return s.provider, err
}

// checkLink validates the code of a one-time link, so that an invalid link is rejected before the
// user is redirected to the provider. It returns the code's hash, or nil if the code is empty.
func (c *ssoCall) checkLink(code string) ([]byte, error) {
	if code == "" {
		return nil, nil
	}
	if t, err := auth.ParseToken(auth.LinkCode, code); err == nil {
		hash := t.Hash()
		if _, ok, err := c.attempt.FindLink(hash[:], fsm.LinkAccount); ok || err != nil {
			return hash[:], err
		}
	}
	return nil, &issuer.Rejection{Why: whyLink}
}

// BeginBrowser starts a browser login, and returns the identity provider's authorization URL.
func (s *Service) BeginBrowser(ctx context.Context, req *hizov1.BeginSSORequest) (*hizov1.BeginBrowserResponse, error) {
	c, err := s.beginCall(ctx, gate.MethodSSO)
	if err != nil {
		return nil, err
	}
	link, err := c.checkLink(req.GetLinkCode())
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	address, state, ticket, err := c.BeginBrowser(ctx, s.redirectURL, link)
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	return &hizov1.BeginBrowserResponse{Url: address, State: state, Ticket: ticket}, nil
}

// LoginBrowser exchanges the provider's authorization code for a web session.
func (s *Service) LoginBrowser(ctx context.Context, req *hizov1.LoginBrowserRequest) (*hizov1.LoginResponse, error) {
	c, err := s.beginCall(ctx, gate.MethodSSO)
	if err != nil {
		return nil, err
	}
	person, err := s.logins.FinishBrowser(ctx, &c.Cluster, req.GetTicket(), sso.Callback{
		State: req.GetState(), Code: req.GetCode(), Error: req.GetError(), ErrorDescription: req.GetErrorDescription(),
	})
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	return c.logIn(ctx, person, request.DefaultTTL)
}

// BeginDevice starts a device code login, and returns the code that the user enters at the identity
// provider.
func (s *Service) BeginDevice(ctx context.Context, req *hizov1.BeginSSORequest) (*hizov1.BeginDeviceResponse, error) {
	c, err := s.beginCall(ctx, gate.MethodDevice)
	if err != nil {
		return nil, err
	}
	link, err := c.checkLink(req.GetLinkCode())
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	d, err := s.logins.BeginDevice(ctx, &c.Cluster, link)
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	return &hizov1.BeginDeviceResponse{
		Url: d.URL, UserCode: d.UserCode, Ticket: d.Ticket, ExpiresUnix: d.Expires / 1000,
	}, nil
}

// LoginDevice returns a token once the user has approved the login. Clients poll it, and calls made
// before the approval are not audited.
func (s *Service) LoginDevice(
	ctx context.Context, req *hizov1.LoginDeviceRequest,
) (*hizov1.LoginDeviceResponse, error) {
	ttl, err := request.ParseTTL(req.GetTtlSeconds(), maxSSOLogin)
	if err != nil {
		return nil, err
	}
	c, err := s.beginCall(ctx, gate.MethodDevice)
	if err != nil {
		return nil, err
	}
	person, again, err := s.logins.PollDevice(ctx, &c.Cluster, req.GetTicket())
	if err != nil {
		return nil, c.fail(ctx, err)
	}
	if person == nil {
		return &hizov1.LoginDeviceResponse{WaitMs: max(1, again-s.gate.ClusterTime())}, nil
	}
	login, err := c.logIn(ctx, person, ttl)
	// After any other error, such as overload, the client can retry with the same approval.
	if e := apierror.From(err); e == nil || e.Reason == hizov1.ReasonUnauthenticated || e.Reason == hizov1.ReasonUsed {
		s.logins.EndDevice(person)
	}
	return &hizov1.LoginDeviceResponse{Login: login}, err
}

// fail audits err as a failed login if it is an authentication failure. It returns other errors
// unchanged.
func (c *ssoCall) fail(ctx context.Context, err error) error {
	if r, ok := errors.AsType[*issuer.Rejection](err); ok {
		_, err = c.gate.Login(ctx, &gate.Login{
			Account: name.Principal{Kind: name.KindUser}, Method: c.method, DenialReason: string(r.Why),
			DenialError: errSSO(r),
			// Retries during an outage use up the rate limit on requests to the provider (sso.Busy).
			Outage: r.Why == issuer.NoKeys || r.Why == issuer.Unavailable && !r.ViaBrowser || r.Why == sso.Busy,
			Verify: func(context.Context, *gate.Attempt) (bool, error) { return false, nil },
		})
	}
	return err
}

// logIn issues a token that carries the person's groups. If the account logs in for the first time
// through a group in SSOProvider.Admit, logIn also creates its user. It never grants roles.
func (c *ssoCall) logIn(ctx context.Context, p *sso.Person, ttl time.Duration) (*hizov1.LoginResponse, error) {
	l := &gate.Login{
		Method: c.method, TTL: ttl, NotAfter: c.Now + maxSSOLogin.Milliseconds(),
		Claims: map[string]string{"claim.iss": c.issuer, "claim.sub": p.Subject},
	}
	if p.Link != nil {
		// This ID also appears in the audit record that was written when the link was created.
		l.Claims["bound_by_link"] = hex.EncodeToString(p.Link[:8])
	}
	if len(p.Groups) > 0 {
		l.Claims["claim.groups"] = request.Truncate(fmt.Sprintf("%q", p.Groups), 2<<10)
	}
	var account fsm.SSOAccount
	l.Verify = func(_ context.Context, a *gate.Attempt) (_ bool, err error) {
		var why issuer.Why
		account, why, err = c.resolveAccount(a, p)
		l.Account, l.DenialReason, l.DenialError = name.Principal{Kind: name.KindUser, Name: account.User},
			string(why), errSSO(&issuer.Rejection{Why: why})
		if l.AdmittedBy = ""; account.IsAdmitted() && account.Changed == 0 { // not stored yet
			l.AdmittedBy = account.By
		}
		return why == "" && err == nil, err
	}
	l.Body = func(a *gate.Attempt, token fsm.Token) (_ fsm.Body, err error) {
		token.IssuerEpoch, token.BindingEpoch, token.Groups = c.Version, account.ID, p.Groups
		if token.MAC, err = a.MAC(token); err != nil {
			return nil, err
		}
		// The ticket identifies this login attempt. Extend its expiry by a minute, so that a login
		// approved at the last moment still has time to commit.
		body := &fsm.SSOLogin{
			Token: token, Ticket: p.Ticket, TicketExpires: p.Expires + time.Minute.Milliseconds(), Link: p.Link,
		}
		if p.Link != nil {
			body.Account = account
		} else if l.AdmittedBy != "" {
			body.Account, body.NewUser.Name = account, account.User
			body.NewUser.MAC, err = a.MAC(body.NewUser)
		}
		return body, err
	}
	return c.gate.Login(ctx, l)
}

// resolveAccount returns the record that maps an identity provider account to a Hizo user. If the
// login came with a one-time link, it returns a new record for the link's user. If the account logs
// in for the first time through a group in SSOProvider.Admit, it returns a new record for a user
// who does not exist yet.
func (c *ssoCall) resolveAccount(attempt *gate.Attempt, p *sso.Person) (a fsm.SSOAccount, _ issuer.Why, err error) {
	if attempt.DependOn(fsm.ObjSSO); attempt.Store.Index(fsm.ObjSSO) != c.Version {
		return a, sso.Changed, nil
	}
	a, bound := attempt.Store.SSOAccountOf(c.issuer, p.Subject)
	switch {
	case p.Link != nil:
		link, ok, err := attempt.FindLink(p.Link, fsm.LinkAccount)
		if !ok || err != nil {
			return a, whyLink, err
		}
		if bound && a.User != link.User {
			return a, whyTaken, nil
		}
		if a, err = c.newAccount(attempt, p, link.User, link.By); err != nil {
			return a, "", err
		}
	case !bound:
		return c.admitAccount(attempt, p)
	case a.IsAdmitted():
		if _, why := admittingGroup(c.admit, p.Account); why != "" {
			return a, why, nil
		}
	}
	attempt.DependOn(fsm.ObjUser(a.User))
	who := name.Principal{Kind: name.KindUser, Name: a.User}
	if enabled, err := attempt.Enabled(who); !enabled || err != nil {
		return a, whyUnbound, err
	}
	// Deny the login if the user is a cluster-wide SecurityEngineer and this login method is
	// disabled for that role. The rule is hard-coded, because an attacker who phished a
	// SecurityEngineer could delete a policy. A user who is a SecurityEngineer only in a vault can
	// log in, but the gate ignores that role for this login.
	if engineer, err := attempt.IsEngineer(who); engineer && !c.engineers || err != nil {
		return a, whyEngineer, err
	}
	return a, "", attempt.VerifyMAC(a, a.MAC, fsm.ObjSSOAccount(a.User))
}

// admitAccount returns a new account record for a provider account that is not bound to any user
// yet. The account must belong to a group in SSOProvider.Admit.
func (c *ssoCall) admitAccount(attempt *gate.Attempt, p *sso.Person) (a fsm.SSOAccount, _ issuer.Why, err error) {
	// Depend on the user object, so that if two first logins race, the later one is retried.
	user := newUserName(c.issuer, p.Account)
	index := attempt.Store.Index(fsm.ObjUser(user))
	attempt.DependOnIndex(fsm.ObjUser(user), index)
	wasBound := attempt.Store.SSOAccountWasBound(c.issuer, p.Subject)
	if _, bound := attempt.Store.SSOAccountOf(c.issuer, p.Subject); bound {
		return c.resolveAccount(attempt, p) // another login has just bound the account
	}
	group, why := admittingGroup(c.admit, p.Account)
	switch {
	case len(c.admit) == 0 || wasBound:
		return a, whyUnbound, nil
	case why != "":
		return a, why, nil
	case index != 0:
		return a, whyNameTaken, nil
	}
	a, err = c.newAccount(attempt, p, user, group)
	return a, "", err
}

func (c *ssoCall) newAccount(attempt *gate.Attempt, p *sso.Person, user, by string) (a fsm.SSOAccount, err error) {
	a = fsm.SSOAccount{User: user, Issuer: c.issuer, Subject: p.Subject, ID: binary.BigEndian.Uint64(p.Ticket), By: by}
	a.MAC, err = attempt.MAC(a)
	return a, err
}
