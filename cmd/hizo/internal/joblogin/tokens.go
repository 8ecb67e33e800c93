package joblogin

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
	"github.com/hizo/hizo/cmd/hizo/internal/values"
)

// workloadTokens is a token source that keeps a workload's token valid by logging in again or
// renewing it.
type workloadTokens struct {
	// credential returns a StartRequest in which only the login credential is set.
	credential      func(ctx context.Context) (*hizov1.StartRequest, error)
	login           func(ctx context.Context) (*hizov1.LoginResponse, error)
	now             func() time.Time
	auth            hizov1.AuthServiceClient // client for token renewals; nil disables renewal
	needsValidToken bool                     // whether a new login requires an unexpired token

	loggedIn atomic.Bool // whether a token has been obtained; can be read without holding mu
	rejected atomic.Bool // whether the cluster has rejected a token since the last call to get
	kept     atomic.Bool // whether keepAlive is running
	// current is a copy of the token that can be read without holding mu; nil after a rejection.
	current atomic.Pointer[heldToken]

	mu      sync.Mutex
	report  func(end time.Time) // tells the user how long the login lasts; may be nil
	token   string
	renew   time.Time // time after which the token is refreshed
	expires time.Time
	// maxExpiry is the latest expiry that renewals can give the token. credentialEnd is the expiry
	// of the login credential. Both are Unix times in seconds.
	maxExpiry, credentialEnd int64
}

type heldToken struct {
	token   string
	expires time.Time
}

// retryLogin is the pause after a failed login while the old token is still valid.
const retryLogin = 10 * time.Second

// discard marks the current token as rejected, so that the next call to t.get logs in again. If a
// login is already scheduled within retryLogin, the schedule stays unchanged.
func (t *workloadTokens) discard() {
	t.rejected.Store(true)
	t.current.Store(nil)
}

// get is the client.TokenSource. While keepAlive runs, get does not wait for a refresh unless the
// token is about to expire, because the platform that issues the job's identity may hang. A login
// that needs a valid token also revokes that token, so get always waits for such a login.
func (t *workloadTokens) get(ctx context.Context) (string, error) {
	if h := t.current.Load(); h != nil && t.kept.Load() && !t.needsValidToken && !t.rejected.Load() &&
		h.expires.Sub(t.now()) > 2*retryLogin {
		return h.token, nil
	}
	return t.getRefreshed(ctx)
}

// getRefreshed returns the token, after refreshing it if that is due.
func (t *workloadTokens) getRefreshed(ctx context.Context) (string, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	if t.rejected.Swap(false) && t.renew.Sub(now) > retryLogin {
		t.renew = now
	}
	if t.token != "" && now.Before(t.renew) && now.Before(t.expires) {
		return t.token, nil
	}
	if t.token != "" && t.needsValidToken && !now.Before(t.expires) {
		// The token has expired, and a new login would require a valid token. Return the expired
		// token anyway: the cluster still accepts it for renewing leases that were created with it.
		return t.token, nil
	}
	if err := t.refresh(ctx); err != nil {
		if t.token != "" && now.Before(t.expires) {
			t.renew = now.Add(retryLogin)
			return t.token, nil
		}
		if t.token != "" && ctx.Err() == nil && !client.IsOutage(err) && !client.IsDenial(err) {
			// The token has expired and the job cannot log in again. Without a token, the job would
			// never learn that its access was revoked, so report ErrNoToken.
			err = fmt.Errorf("%w: %w", client.ErrNoToken, err)
		}
		return "", err
	}
	return t.token, nil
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
