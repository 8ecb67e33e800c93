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

// reloginMargin is how long before a token's maximum expiry the job logs in again with its secret
// ID. It is longer than the interval between token renewals.
const reloginMargin = 2 * time.Hour

var errCredentialExhausted = errors.New("the credential of this job allows no further login")

// bySecretID logs in with a secret ID. Until the secret ID expires, this process can reuse it to
// replace its token. No other process can, because the reuse requires the client key of the first
// login.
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

// refresh logs in again. If the login fails, it renews the current token instead, because some
// identities, such as that of a CI job, are valid for only minutes.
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
		_, _ = t.get(ctx) // get fails only after the token has expired
		t.mu.Lock()
		over := !t.now().Before(t.expires)
		t.mu.Unlock()
		if over {
			note("hizo: the login has expired: without a new one, changes of the values are not followed and no rotation waits for this run")
			return
		}
	}
}

// KeepAlive tells the user how long the token can be renewed, and renews it in the background until
// ctx is done. The returned channel is closed after that message, or if the cluster does not
// respond.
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
	CredentialEnd time.Time // expiry of the credential that can obtain further tokens
}

// ForceRefresh refreshes the token as if it were to expire in a minute. If atMaximum is true, that
// expiry is also treated as the token's maximum. Tests use ForceRefresh instead of waiting for
// hours.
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
