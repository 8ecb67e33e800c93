package joblogin

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// byCertificate logs in with a client certificate or a SPIFFE X.509-SVID. The certificate is
// reloaded for each login, so that it can be replaced while the job runs.
func (c *Job) byCertificate(
	ctx context.Context, cfg *client.Config, load func(context.Context) (*tls.Certificate, error),
) error {
	t, separate := c.tokens, *cfg
	var loaded atomic.Pointer[tls.Certificate]
	// first returns the certificate for the first login. It reloads the certificate if the cached
	// one has expired, which can happen while the agent waits for an outage to end.
	first := func(ctx context.Context) (*tls.Certificate, error) {
		if cert := loaded.Load(); cert != nil && (cert.Leaf == nil || !t.now().After(cert.Leaf.NotAfter)) {
			return cert, nil
		}
		cert, err := load(ctx)
		loaded.Store(cert)
		return cert, err
	}
	if _, err := first(ctx); err != nil && !(c.RetriesLogin && client.IsOutage(err)) {
		return err
	}
	// The first login uses the job's main connection. Later logins use a separate connection,
	// because they need a new TLS handshake.
	cfg.Certificate = func() (*tls.Certificate, error) {
		if t.loggedIn.Load() {
			return &tls.Certificate{}, nil
		}
		return first(context.WithoutCancel(ctx))
	}
	t.credential = func(ctx context.Context) (*hizov1.StartRequest, error) {
		cert, err := first(ctx)
		if err != nil {
			return nil, err
		}
		if isSVID(cert) {
			svid := &hizov1.LoginSPIFFERequest{Workload: c.As}
			return &hizov1.StartRequest{Login: &hizov1.StartRequest_Spiffe{Spiffe: svid}}, nil
		}
		own := &hizov1.LoginCertificateRequest{}
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Certificate{Certificate: own}}, nil
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		if t.token == "" {
			cert, err := first(ctx)
			if err != nil {
				return nil, err
			}
			return loginCertificate(ctx, t.auth, cert, c.As, 0)
		}
		cert, err := load(ctx)
		if err != nil {
			return nil, err
		}
		separate.Certificate = func() (*tls.Certificate, error) { return cert, nil }
		return WithCertificate(ctx, separate, c.As, 0)
	}
	return nil
}

// byJWT logs in with a JWT. Each login reads the JWT again, because issuers such as Kubernetes
// rotate it.
func (c *Job) byJWT(s *cli.Session, cfg client.Config) {
	t := c.tokens
	read := func(ctx context.Context) (string, error) { return c.checkedToken(ctx, s, cfg) }
	if c.WorkloadToken == "-" { // read standard input now, before the command inherits it
		token, err := read(s.Ctx)
		read = func(context.Context) (string, error) {
			if t.token != "" {
				return "", errCredentialExhausted
			}
			return token, err
		}
	}
	t.credential = func(ctx context.Context) (*hizov1.StartRequest, error) {
		token, err := read(ctx)
		jwt := &hizov1.LoginTokenRequest{Token: token, Workload: c.As, ClientKey: NewClientKey()}
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Jwt{Jwt: jwt}}, err
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		request, err := t.credential(ctx)
		if err != nil {
			return nil, err
		}
		return t.auth.LoginToken(ctx, request.GetJwt())
	}
}

// reloginMargin is how long before its token's maximum expiry a job logs in again with its secret
// ID. The margin is longer than the token refresh interval, so that at least one refresh happens
// within it.
const reloginMargin = 2 * time.Hour

var errCredentialExhausted = fmt.Errorf("%w: the credential of this job allows no further login", client.ErrNoToken)

// bySecretID logs in with a secret ID. Only this process can reuse the secret ID, because later
// logins must present the same random client key as the first login (see NewClientKey).
func (c *Job) bySecretID(s *cli.Session) error {
	workload := c.LoginWorkload
	if s.Pipeline != "" && !strings.Contains(workload, "/") { // only workloads of its vault can run a pipeline
		workload = name.VaultOf(s.Pipeline) + "/" + workload
	}
	request, err := secretIDRequest(s, workload, c.SecretIDFile, 0)
	if err == nil {
		err = c.checkNoCopy(request.GetSecretId())
	}
	if err != nil {
		return err
	}
	t := c.tokens
	t.needsValidToken = true
	t.credential = func(context.Context) (*hizov1.StartRequest, error) {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_SecretId{SecretId: request}}, nil
	}
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		request.ReplaceToken = t.token != ""
		if request.ReplaceToken && (t.credentialEnd <= t.maxExpiry || t.now().Add(reloginMargin).Unix() < t.maxExpiry) {
			return nil, errCredentialExhausted
		}
		return t.auth.LoginWorkload(ctx, request)
	}
	return nil
}

// refresh logs in again. If the login fails, it renews the current token instead. A failed login is
// expected when the login credential is short-lived: a CI job's identity token, for example, is
// valid for only minutes.
func (t *workloadTokens) refresh(ctx context.Context) error {
	response, err := t.login(ctx)
	if err == nil {
		t.accept(response)
	} else if t.auth != nil && t.now().Before(t.expires) {
		if response, err = t.auth.Renew(client.WithToken(ctx, t.token), &hizov1.RenewRequest{}); err == nil {
			t.setExpiry(response)
		}
	}
	return err
}

// accept stores the token of a login. The caller must hold t.mu.
func (t *workloadTokens) accept(login *hizov1.LoginResponse) {
	t.token, t.maxExpiry, t.credentialEnd = login.GetToken(), login.GetMaxExpiresUnix(), login.GetCredentialExpiresUnix()
	t.setExpiry(login)
	t.loggedIn.Store(true)
	t.reportLogin()
}

// setExpiry schedules the next refresh for when four fifths of the token's lifetime have passed.
func (t *workloadTokens) setExpiry(login *hizov1.LoginResponse) {
	t.expires = time.Unix(login.GetExpiresUnix(), 0)
	t.renew = t.expires.Add(-max(t.expires.Sub(t.now())/5, 0))
	t.current.Store(&heldToken{t.token, t.expires})
}

// reportLogin calls t.report with the latest time until which the job can stay logged in. It does
// so at most once, as soon as that time is known. The caller must hold t.mu.
func (t *workloadTokens) reportLogin() {
	if end := max(t.maxExpiry, t.credentialEnd); end != 0 && t.report != nil {
		t.report(time.Unix(end, 0))
		t.report = nil
	}
}

// keepAlive refreshes the token before it expires, even if no call needs it. It returns when ctx is
// done or the token has expired.
func (t *workloadTokens) keepAlive(ctx context.Context, note func(format string, args ...any)) {
	t.kept.Store(true)
	defer t.kept.Store(false)
	for values.Sleep(ctx, retryLogin) {
		if !t.loggedIn.Load() { // the job is still starting
			continue
		}
		_, _ = t.getRefreshed(ctx) // it fails only if the token has expired, which is checked below
		t.mu.Lock()
		over := !t.now().Before(t.expires)
		t.mu.Unlock()
		if over {
			note("hizo: the login has expired: without a new one, no values are served or updated, and no rotation waits for this run")
			return
		}
	}
}

// KeepAlive renews the token in the background until ctx is done. It first prints for how long the
// token can be renewed. The returned channel is closed once that message is printed, or once the
// cluster has failed to respond.
func (c *Job) KeepAlive(ctx context.Context, s *cli.Session, note func(format string, args ...any)) <-chan struct{} {
	reported := make(chan struct{})
	t := c.tokens
	if t == nil {
		go values.KeepToken(ctx, s.Client.Auth(), note, reported)
		return reported
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	further := ""
	if c.Cert != "" {
		further = ", and longer if the certificate is replaced in time"
	} else if c.Given() {
		further = ", and longer while this job's identity is valid"
	}
	t.report = func(end time.Time) {
		note("hizo: the login is renewed until %s%s", end.UTC().Format(time.RFC3339), further)
	}
	t.reportLogin()
	close(reported)
	go t.keepAlive(ctx, note)
	return reported
}

// TokenState describes the token of a job.
type TokenState struct {
	Replaced      bool      // whether the last refresh logged in again instead of renewing the token
	Expires       time.Time // expiry of the token
	CredentialEnd time.Time // expiry of the login credential, with which new tokens are obtained
}

// ForceRefresh lets tests trigger a token refresh. It pretends that the token expires in one
// minute. If atMaximum is true, it also pretends that the token has reached its maximum lifetime
// and cannot be renewed.
func (c *Job) ForceRefresh(ctx context.Context, atMaximum bool) (TokenState, error) {
	t := c.tokens
	t.mu.Lock()
	old := t.token
	t.renew, t.expires = time.Time{}, t.now().Add(time.Minute)
	if atMaximum {
		t.maxExpiry = t.expires.Unix()
	}
	t.mu.Unlock()
	token, err := t.getRefreshed(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	return TokenState{Replaced: token != old, Expires: t.expires, CredentialEnd: time.Unix(t.credentialEnd, 0)}, err
}
