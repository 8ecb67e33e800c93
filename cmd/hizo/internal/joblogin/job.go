package joblogin

import (
	"context"
	"errors"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// byCertificate logs in with a client certificate. Each login reads the files again, so that they
// can be replaced during a run.
func (c *Job) byCertificate(s *cli.Session, cfg client.Config) (*client.Client, error) {
	c.tokens.login = func(context.Context) (_ *hizov1.LoginResponse, err error) {
		cfg := cfg
		if cfg.Certificate, err = LoadCertificate(c.Cert, c.Key); err != nil {
			return nil, err
		}
		return WithCertificate(s.Ctx, cfg, c.As, 0)
	}
	return c.tokens.connect(s, cfg)
}

// reloginMargin is how early a job replaces a token that is about to reach its maximum lifetime.
// The job does so by logging in again with its secret ID. The margin is longer than the interval
// between token renewals, so at least one renewal attempt falls within it.
const reloginMargin = 2 * time.Hour

var errCredentialExhausted = errors.New("the credential of this job allows no further login")

// bySecretID logs in with a secret ID. Until the secret ID expires, this process can reuse it to
// get a new token. Other processes cannot reuse it, because a repeated login must present the same
// random client key as the first login (see NewClientKey).
func (c *Job) bySecretID(s *cli.Session, cfg client.Config) (*client.Client, error) {
	request, err := secretIDRequest(s, c.LoginWorkload, c.SecretIDFile, 0)
	if err == nil {
		err = c.checkNoCopy(request.GetSecretId())
	}
	if err != nil {
		return nil, err
	}
	t := c.tokens
	t.needsValidToken = true
	t.login = func(ctx context.Context) (*hizov1.LoginResponse, error) {
		request.ReplaceToken = t.token != ""
		if request.ReplaceToken && (t.credentialEnd <= t.maxExpiry || t.now().Add(reloginMargin).Unix() < t.maxExpiry) {
			return nil, errCredentialExhausted
		}
		return t.auth.LoginWorkload(ctx, request)
	}
	return t.connect(s, cfg)
}

// connect creates the session's client with t as its token source, and logs in.
func (t *workloadTokens) connect(s *cli.Session, cfg client.Config) (_ *client.Client, err error) {
	cfg.Token = t.get
	if s.Client, err = client.New(cfg); err != nil {
		return nil, err
	}
	t.auth = s.Client.Auth()
	_, err = t.get(s.Ctx)
	return s.Client, err
}

// refresh logs in again. If the login fails, it renews the current token instead. A failed login is
// expected when the login credential is short-lived: a CI job's identity token, for example, is
// valid for only minutes.
func (t *workloadTokens) refresh(ctx context.Context) error {
	response, err := t.login(ctx)
	if err == nil {
		t.token, t.maxExpiry, t.credentialEnd = response.GetToken(), response.GetMaxExpiresUnix(),
			response.GetCredentialExpiresUnix()
	} else if t.auth != nil && t.now().Before(t.expires) {
		response, err = t.auth.Renew(client.WithToken(ctx, t.token), &hizov1.RenewRequest{})
	}
	if err == nil {
		t.expires = time.Unix(response.GetExpiresUnix(), 0)
	}
	return err
}

// keepAlive refreshes the token before it expires, even if no call needs it. It returns when ctx is
// done or the token has expired.
func (t *workloadTokens) keepAlive(ctx context.Context, note func(format string, args ...any)) {
	for values.Sleep(ctx, retryLogin) {
		_, _ = t.get(ctx) // ignore the error: get fails only if the token has expired, which is checked below
		t.mu.Lock()
		over := !t.now().Before(t.expires)
		t.mu.Unlock()
		if over {
			note("hizo: the login has expired: without a new one, changes of the values are not followed and no rotation waits for this run")
			return
		}
	}
}

// KeepAlive renews the token in the background until ctx is done. It first prints how long the
// token can be renewed. The returned channel is closed once that message is printed, or if the
// cluster does not respond.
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
	if end := max(t.maxExpiry, t.credentialEnd); end != 0 {
		note("hizo: the login is renewed until %s%s", time.Unix(end, 0).UTC().Format(time.RFC3339), further)
	}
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

// ForceRefresh refreshes the token as if it expired in one minute. If atMaximum is true, it also
// pretends that the token cannot be renewed beyond that time. It lets tests trigger a refresh
// without waiting for hours.
func (c *Job) ForceRefresh(ctx context.Context, atMaximum bool) (TokenState, error) {
	t := c.tokens
	t.mu.Lock()
	old := t.token
	t.renew, t.expires = time.Time{}, t.now().Add(time.Minute)
	if atMaximum {
		t.maxExpiry = t.expires.Unix()
	}
	t.mu.Unlock()
	token, err := t.get(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	return TokenState{Replaced: token != old, Expires: t.expires, CredentialEnd: time.Unix(t.credentialEnd, 0)}, err
}
