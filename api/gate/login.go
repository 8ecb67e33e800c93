package gate

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

// MaxTokenTTL is the maximum lifetime of a token, including renewals.
const MaxTokenTTL = 24 * time.Hour

// Login methods.
const (
	MethodPassword    = "password"
	MethodSecretID    = "secret-id"
	MethodCertificate = "certificate"
	MethodEnrollment  = "enrollment"
	MethodOIDC        = "oidc"
	MethodSPIFFE      = "spiffe"
	MethodSSO         = "sso" // single sign-on through the web UI
	// MethodDevice is single sign-on through the OAuth device flow. It can be phished: the user may
	// approve a code that someone else requested.
	MethodDevice = "device"
	MethodLink   = "link"
)

var loginMethods = []string{
	MethodPassword, MethodSecretID, MethodCertificate, MethodEnrollment, MethodOIDC, MethodSPIFFE, MethodSSO,
	MethodDevice, MethodLink,
}

// Login is one attempt to obtain a token. It is the counterpart of Call for unauthenticated
// callers.
type Login struct {
	Account name.Principal
	Method  string
	TTL     time.Duration
	// Certificate is the hash of the client certificate's key, for MethodCertificate. Revoking the
	// certificate revokes the token.
	Certificate []byte
	SecretID    []byte // hash of the multi-use secret ID, if any; revoking that ID revokes the token
	NotAfter    int64  // latest expiry of the token, including renewals, in Unix milliseconds; 0: no limit
	// CredentialExpiry tells the client when its login credential expires, in Unix milliseconds. 0
	// means unknown.
	CredentialExpiry int64
	// Mutation is the request message if the login consumes a one-time credential. The cluster then
	// uses the request ID to recognize retries. Mutation is nil for logins that can safely be
	// repeated.
	Mutation proto.Message
	// Verify reports whether the caller has proven to be the owner of the account. It must call
	// Attempt.DependOn for every stored object that it reads.
	Verify func(ctx context.Context, a *Attempt) (bool, error)
	// CheckUnused, if set, checks that a one-time credential is still usable. It runs after Verify
	// succeeds. It returns fsm.CodeOK, or the code with which the state machine would reject the
	// login.
	CheckUnused func(a *Attempt) fsm.Code
	// Body builds the command that stores the token. If it is nil, the gate uses fsm.Login.
	Body func(a *Attempt, token fsm.Token) (fsm.Body, error)

	// For logins through an identity provider, the Verify function sets the following fields.
	Proof        *federation.Proof
	DenialReason string // why the identity was rejected; from a fixed set of strings
	// returned to the client if DenialReason is set; defaults to errFederated()
	DenialError error
	Claims      map[string]string // extra claims for the encrypted part of the audit record
}

// errLogin is the error for every failed login. It does not disclose whether the account exists.
func errLogin() error {
	return apierror.Newf(hizov1.ReasonUnauthenticated,
		"login failed: check name and password, or ask a SecurityEngineer whether the account is enabled")
}

// errFederated returns the generic error for any rejected workload identity.
func errFederated() error {
	return apierror.Newf(hizov1.ReasonUnauthenticated,
		"login failed: no binding accepts this workload identity; the audit log says why, and `hizo auth binding test` tries a token without logging in")
}

// Login verifies the caller's identity, audits the login, and only then returns a token. A failed
// attempt is audited before the response is sent. The response time does not reveal whether the
// account exists.
func (g *Gate) Login(ctx context.Context, l *Login) (*hizov1.LoginResponse, error) {
	from := originOf(ctx)
	var request [16]byte
	for n := range maxAttempts {
		a, err := g.newAttempt(&Call{}, from)
		if err != nil {
			return nil, err
		}
		if n == 0 {
			if l.Mutation != nil {
				if request, err = requestID(ctx, a.Now); err != nil {
					return nil, err
				}
			}
			if err := g.limitLogin(a, l); err != nil {
				return nil, err
			}
		}
		a.RequestID = request
		proven, err := l.Verify(ctx, a)
		if err != nil {
			g.countUndecided(a, l, err)
			return nil, err
		}
		ctx, done := auditContext(ctx) // audit the decision even if the client disconnects
		defer done()
		var out *hizov1.LoginResponse
		if proven {
			out, err = g.logIn(ctx, l, a)
		} else {
			err = g.rejectLogin(ctx, l, a)
		}
		if !errors.Is(err, ErrSuperseded) {
			return out, err
		}
	}
	return nil, apierror.New(hizov1.ReasonSuperseded)
}

// BeginLogin gives the early steps of a multi-step login, such as single sign-on, access to the
// leader's state. The returned attempt has no authenticated caller, and is not audited.
func (g *Gate) BeginLogin(ctx context.Context) (*Attempt, error) {
	return g.newAttempt(&Call{}, originOf(ctx))
}

// limitLogin applies the login rate limit. Password logins also have a per-account limit, because
// passwords can be guessed. Other logins have no per-account limit: their credentials have 256
// random bits, and the limit would lock out a fleet of machines that log in as the same workload.
func (g *Gate) limitLogin(a *Attempt, l *Login) error {
	guessed := l.Account
	if l.Method != MethodPassword {
		guessed = name.Principal{}
	}
	err := a.LimitLoginAttempt(guessed)
	if err != nil {
		g.metrics.rateLimited.Inc()
	}
	return err
}

// countUndecided counts a login that was aborted before it was accepted or rejected, for example
// because the client disconnected.
func (g *Gate) countUndecided(a *Attempt, l *Login, err error) {
	why := apierror.From(err).Reason
	if why == hizov1.ReasonInvalid || errors.Is(err, keyring.ErrMAC) {
		g.countForged(a, err)
		return // a malformed request is not a login attempt
	}
	g.throttle.count(countKey{
		principal: anonymousText, action: actionLogin, decision: fsm.Failed, detail: "not decided: " + why,
	}, a.origin.addr, l.Account.String())
}

// rejectLogin audits a failed login, and then returns its error. After a few failures from one
// network, further failures are only counted, and get no audit records of their own.
func (g *Gate) rejectLogin(ctx context.Context, l *Login, a *Attempt) error {
	g.metrics.countLogin(l.Method, "failure")
	rejection := errLogin()
	if l.DenialReason != "" {
		rejection = cmp.Or(l.DenialError, errFederated())
	}
	if !g.limiter.MayAuditFailedLogin(a.origin.addr) {
		g.throttle.count(countKey{
			principal: anonymousText, action: actionLogin, decision: fsm.Failed, detail: l.detail(),
		}, a.origin.addr, l.Account.String())
		// Nothing is committed on this path, so check explicitly that this node is still the leader
		// and its state is current.
		if err := g.confirmLead(ctx); err != nil {
			return err
		}
		return rejection
	}
	resource, reads := knownAccount(a.Store, l.Account.String()), a.readSet()
	if resource != l.Account.String() {
		// Drop the read set, because it would put the unknown account name into the Raft log. The
		// name may be a password that was typed into the wrong field.
		reads = nil
	}
	audit, err := a.auditLogin(l, anonymousText, resource, map[string]string{"account": l.Account.String()})
	if err != nil {
		return err
	}
	audit.Decision, audit.Detail = fsm.Failed, l.detail()
	result, err := g.node.Propose(ctx, fsm.Command{Principal: anonymousText, Reads: reads, Audits: []fsm.Audit{audit}})
	if err != nil {
		return err
	}
	if err := loginResult(result); err != nil {
		return err
	}
	return rejection
}

// detail returns the detail text for the audit record of a failed login.
func (l *Login) detail() string {
	if l.DenialReason == "" {
		return l.Method
	}
	return l.Method + ": " + l.DenialReason
}

// limitSpent throttles logins with a used or expired one-time credential, like other failed logins.
// The first few such logins from a network go on to the state machine, which rejects and audits
// each one. Further such logins are only counted, and limitSpent itself returns the error that the
// state machine would return.
func (g *Gate) limitSpent(l *Login, a *Attempt) error {
	if l.CheckUnused == nil {
		return nil
	}
	code := l.CheckUnused(a)
	if code == fsm.CodeOK {
		return nil
	}
	if first, retry := a.Store.RequestResult(l.Account.String(), a.RequestID); retry && first.Code == fsm.CodeOK {
		return nil
	}
	if g.limiter.MayAuditFailedLogin(a.origin.addr) {
		return nil
	}
	g.throttle.count(countKey{
		principal: anonymousText, action: actionLogin, decision: fsm.Failed, detail: l.Method + ": used or expired",
	}, a.origin.addr, l.Account.String())
	return loginResult(fsm.Result{Code: code})
}

// logIn commits the login with its audit record, and then returns the new token.
func (g *Gate) logIn(ctx context.Context, l *Login, a *Attempt) (*hizov1.LoginResponse, error) {
	if err := g.limitSpent(l, a); err != nil {
		return nil, err
	}
	text := auth.NewToken(auth.AccessToken)
	hash := text.Hash()
	who := l.Account.String()
	token := fsm.Token{
		Hash: hash[:], Principal: who, Method: l.Method, Issued: a.Now,
		Expires: a.Now + l.TTL.Milliseconds(), MaxExpires: a.Now + MaxTokenTTL.Milliseconds(),
	}
	if err := a.asSession(l.Account, &token); err != nil {
		g.countUndecided(a, l, err)
		return nil, err
	}
	if l.NotAfter != 0 {
		token.MaxExpires = min(token.MaxExpires, l.NotAfter)
		token.Expires = min(token.Expires, token.MaxExpires)
	}
	if p := l.Proof; p != nil {
		token.Issuer, token.IssuerEpoch = p.Issuer.Name, p.Issuer.Epoch
		token.Binding, token.BindingEpoch, token.Claims = p.Binding.Name, p.Binding.Epoch, p.Claims
	}
	if l.Certificate != nil {
		token.Claims = []fsm.Claim{{Name: fsm.ClaimCertificate, Value: hex.EncodeToString(l.Certificate)}}
		token.BindingEpoch = a.Store.Origin(fsm.ObjCertificate(l.Certificate)).Epoch
	}
	if l.SecretID != nil {
		token.Claims = []fsm.Claim{{Name: fsm.ClaimSecretID, Value: hex.EncodeToString(l.SecretID)}}
	}
	var err error
	if token.MAC, err = a.MAC(token); err != nil {
		return nil, err
	}
	cmd := fsm.Command{Principal: who, Request: a.RequestID, Body: &fsm.Login{Token: token, Certificate: l.Certificate}}
	if l.Body != nil {
		if cmd.Body, err = l.Body(a, token); err != nil {
			g.countUndecided(a, l, err)
			return nil, err
		}
	}
	cmd.Reads = a.readSet()
	audit, err := a.auditLogin(l, who, who, map[string]string{"token": text.ID()})
	if err != nil {
		return nil, err
	}
	audit.Decision, audit.Detail = fsm.Allowed, l.Method
	cmd.Audits = []fsm.Audit{audit}
	if l.Mutation != nil {
		if cmd.Fingerprint, err = fingerprint(ctx, a.View, l.Mutation); err != nil {
			return nil, err
		}
	}
	result, err := g.node.Propose(ctx, cmd)
	if err != nil {
		return nil, err
	}
	if err := loginResult(result); err != nil {
		return nil, err
	}
	g.metrics.countLogin(l.Method, "success")
	out := &hizov1.LoginResponse{Token: text.Reveal(), Principal: who, ExpiresUnix: token.Expires / 1000}
	out.MaxExpiresUnix, out.CredentialExpiresUnix = token.MaxExpires/1000, l.CredentialExpiry/1000
	for _, b := range a.Store.Roles(who) {
		out.Roles = append(out.Roles, b.Role)
	}
	sendAccessNotice(ctx, a.Store, l.Account, out.GetRoles())
	return out, nil
}

// auditLogin builds the audit record of a login. The caller fills in the decision and the detail.
func (a *Attempt) auditLogin(l *Login, principal, resource string, private map[string]string) (fsm.Audit, error) {
	private["method"] = l.Method
	maps.Copy(private, l.Claims)
	if a.origin.http {
		private = withProtocol(private)
	}
	sealed, err := a.sealPrivate(envelope.AuditBind(principal, actionLogin, resource), a.origin.addr, "", a.RequestID,
		envelope.EncodeClaims(private))
	return fsm.Audit{
		Action: actionLogin, Resource: resource, Generation: a.Cluster.AuditGeneration, Private: sealed,
	}, err
}

func loginResult(result fsm.Result) error {
	if result.Code == fsm.CodeSuperseded {
		return ErrSuperseded
	}
	return apierror.FromResult(result)
}
