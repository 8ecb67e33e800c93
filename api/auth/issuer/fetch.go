package issuer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/transport/outbound"
)

// Limits on key fetches, per issuer. They stop an attacker from flooding an issuer with fetches by
// sending tokens with unknown key IDs.
const (
	fetchTimeout = time.Minute      // total time to fetch the discovery document and the keys
	slowAfter    = 5 * time.Second  // a fetch that a login has awaited for this long counts as slow
	minInterval  = 10 * time.Second // minimum time between the starts of two fetches
	// Keys older than freshFor are refetched in the background. Logins use the cached keys
	// meanwhile.
	freshFor = 15 * time.Minute
	// cached keys older than this are dropped, because the issuer may have revoked them
	staleAfter = 12 * time.Hour
	// maxWaiting limits how many logins may wait for key fetches, across all issuers. It must be
	// high enough for a burst of logins on a new leader, which has no cached keys yet. It must be
	// at most half of the node's limit on concurrent unauthenticated calls, so that other logins
	// can proceed. Slow fetches get only half of it, so that they leave room for other issuers.
	maxWaiting = 512
	// maxWaitingFailed limits how many logins may wait for an issuer's keys if the previous fetch
	// from that issuer failed.
	maxWaitingFailed = 4
	maxRedirects     = 3
)

// Fetcher fetches key sets in the background. All issuers of a server share one Fetcher.
type Fetcher struct {
	ctx   context.Context
	stop  context.CancelFunc
	log   *slog.Logger
	clock func() time.Time

	waiting  chan struct{} // semaphore for the logins that wait for a fetch
	failures atomic.Uint64

	mu     sync.Mutex
	closed bool
	wg     sync.WaitGroup
}

// NewFetcher returns a Fetcher, which the caller must close. The `clock` function must return this
// node's local time, not the cluster's replicated time.
func NewFetcher(clock func() time.Time, log *slog.Logger) *Fetcher {
	f := &Fetcher{log: log, clock: clock, waiting: make(chan struct{}, maxWaiting)}
	f.ctx, f.stop = context.WithCancel(context.Background())
	return f
}

// Failures returns the number of fetches that have failed.
func (f *Fetcher) Failures() uint64 { return f.failures.Load() }

// Close cancels all fetches and waits for them to return.
func (f *Fetcher) Close() {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.stop()
	f.wg.Wait()
}

// isCrowded reports whether over half of the slots for waiting logins are in use.
func (f *Fetcher) isCrowded() bool { return len(f.waiting) > maxWaiting/2 }

// start runs fetch in a new goroutine and returns true. If the Fetcher is closed, it does nothing
// and returns false.
func (f *Fetcher) start(fetch func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed {
		f.wg.Go(fetch)
	}
	return !f.closed
}

// remote caches the keys that an issuer publishes at a URL.
type remote struct {
	conf      Config
	fetcher   *Fetcher
	transport *outbound.Transport

	mu           sync.Mutex
	keys         keySet
	fetched      time.Time // time of the last successful fetch
	begun        time.Time // when the last fetch began
	probed       time.Time // when Issuer.Probe last began a fetch
	failure      string    // why the last fetch failed (see reasonOf); empty if it succeeded
	checked      time.Time // when failure was last updated
	slow         bool      // failure is set only because the running fetch is slow
	flight       chan struct{}
	flightBegun  time.Time // when the running fetch began, by the system clock
	waiting      int
	ssoEndpoints endpoints // single sign-on URLs from the last OIDC discovery document
	namedIssuer  string    // the issuer that the last OIDC discovery document has named; untrusted
}

func newRemote(c Config, f *Fetcher) (*remote, error) {
	conf := &tls.Config{MinVersion: tls.VersionTLS12}
	if len(c.CA) > 0 {
		conf.RootCAs = x509.NewCertPool()
		if !conf.RootCAs.AppendCertsFromPEM(c.CA) {
			return nil, configError("ca", "holds no certificate in PEM")
		}
	}
	dial := outbound.Dial
	if !c.Local {
		dial = outbound.Guarded(denyLocalAddr)
	}
	return &remote{conf: c, fetcher: f, transport: outbound.New(outbound.Config{
		TLS: conf, Dial: dial, MaxBody: MaxKeySet,
	})}, nil
}

var (
	errRedirect = errors.New("redirected to another host, or too often")
	errLocal    = errors.New("its address is of this machine or this link: an issuer there is put with --allow-local")
	errResponse = errors.New("its response is malformed")
)

// statusError is an HTTP status other than 200.
type statusError int

func (e statusError) Error() string {
	text := strings.TrimSpace(fmt.Sprintf("it responds with HTTP status %d %s", int(e), http.StatusText(int(e))))
	if e == http.StatusUnauthorized || e == http.StatusForbidden {
		text += ": let anonymous callers read the keys (in Kubernetes with the role system:service-account-issuer-discovery), or put the issuer with --keys"
	}
	return text
}

// FetchFailure returns why the last fetch of the keys failed. It returns "" if that fetch succeeded
// or there has been no fetch. The result never contains text that the issuer's server sent.
func (i *Issuer) FetchFailure() string {
	r, ok := i.keys.(*remote)
	if !ok {
		return ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failure
}

// denyLocalAddr blocks loopback, link-local and similar addresses, to prevent SSRF: an issuer's URL
// could otherwise reach services that trust this machine, or a cloud metadata service.
func denyLocalAddr(_ context.Context, addr netip.Addr) error {
	if isLocalAddr(addr) {
		return errLocal
	}
	return nil
}

func isLocalAddr(addr netip.Addr) bool {
	addr = addr.Unmap()
	return addr.IsLoopback() || addr.IsUnspecified() || addr.IsMulticast() ||
		addr.IsLinkLocalUnicast() || addr == metadataIPv6
}

// metadataIPv6 is the IPv6 address of the AWS metadata service, which is outside the link-local
// range.
var metadataIPv6 = netip.MustParseAddr("fd00:ec2::254")

// find returns the keys with the given key ID, from the cache if possible. Otherwise it starts a
// fetch, which all waiting callers share.
func (r *remote) find(ctx context.Context, kid string) ([]jose.JSONWebKey, error) {
	return r.findWithin(ctx, kid, fetchTimeout)
}

// findWithin is like find, but waits for at most the given time. It stops a second before the
// deadline of ctx, so that the client learns the cause. The fetch continues in either case.
func (r *remote) findWithin(ctx context.Context, kid string, wait time.Duration) ([]jose.JSONWebKey, error) {
	if end, ok := ctx.Deadline(); ok {
		left := time.Until(end)
		wait = min(wait, max(left-time.Second, left*9/10))
	}
	arrived, timeout := r.fetcher.clock(), time.After(wait)
	for waited := false; ; waited = true {
		keys, flight, err := r.lookup(kid, arrived, waited)
		if flight == nil {
			return keys, err
		}
		if err := r.await(ctx, flight, timeout); err != nil {
			return nil, err
		}
	}
}

type onWaitKey struct{}

// OnWait returns a context with which the verification of a token calls f before each wait for the
// issuer's keys. f runs in the goroutine that verifies.
func OnWait(ctx context.Context, f func()) context.Context {
	return context.WithValue(ctx, onWaitKey{}, f)
}

// await waits for a fetch that lookup has returned.
func (r *remote) await(ctx context.Context, flight <-chan struct{}, timeout <-chan time.Time) error {
	defer r.stopWaiting()
	if f, ok := ctx.Value(onWaitKey{}).(func()); ok {
		f()
	}
	for slow := time.After(slowAfter); ; {
		select {
		case <-flight:
			return nil
		case <-slow:
			if r.markSlow(flight); r.fetcher.isCrowded() {
				return reject(NoKeys)
			}
		case <-timeout:
			r.markSlow(flight)
			return reject(NoKeys)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// markSlow records a timeout as the issuer's last failure, if the fetch identified by flight is
// still running.
func (r *remote) markSlow(flight <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flight == flight {
		r.slow = r.slow || r.failure == ""
		r.failure, r.checked = reasonOf(context.DeadlineExceeded), r.fetcher.clock()
	}
}

// refresh fetches the keys again, and waits for the result for at most the given time. It does
// nothing if the rate limit on fetches is reached.
func (r *remote) refresh(ctx context.Context, wait time.Duration) {
	_, _ = r.findWithin(ctx, "\xff", wait) // force a cache miss: no key has this ID, because it is not valid UTF-8
}

func (r *remote) discovered() (_ endpoints, fresh bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ssoEndpoints, r.fetcher.clock().Sub(r.fetched) < freshFor
}

func (r *remote) discoveredIssuer() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.namedIssuer
}

func (r *remote) stopWaiting() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting--
	<-r.fetcher.waiting
}

// lookup returns one of three results: the cached keys with ID kid, an error, or a channel to wait
// on. The channel is closed when the running fetch completes. A login that has waited for a fetch
// waits for another only if the first had begun long before the login arrived.
func (r *remote) lookup(kid string, arrived time.Time, waited bool) ([]jose.JSONWebKey, <-chan struct{}, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.fetcher.clock()
	age := now.Sub(r.fetched)
	due := r.begun.IsZero() || arrived.Sub(r.begun) >= minInterval || now.Before(r.begun)
	if len(r.keys) > 0 && age < staleAfter {
		if keys := r.keys.withKeyID(kid); len(keys) > 0 {
			if age >= freshFor && due && r.flight == nil {
				r.fetch(now)
			}
			return keys, nil, nil
		}
	}
	final := !due && (waited || r.flight == nil)
	switch {
	case final && r.failure != "":
		return nil, nil, reject(NoKeys)
	case final:
		return nil, nil, reject(UnknownKey)
	case r.failure != "" && r.waiting >= maxWaitingFailed && (!r.slow || r.fetcher.isCrowded()):
		return nil, nil, reject(NoKeys)
	case r.flight == nil && !r.fetch(now):
		return nil, nil, reject(NoKeys)
	}
	select {
	case r.fetcher.waiting <- struct{}{}:
		r.waiting++
		return nil, r.flight, nil
	default:
		return nil, nil, reject(NoKeys)
	}
}

// fetch starts fetching the keys in the background. The caller must hold r.mu.
func (r *remote) fetch(now time.Time) bool {
	flight := make(chan struct{})
	started := r.fetcher.start(func() {
		ctx, cancel := context.WithTimeout(r.fetcher.ctx, fetchTimeout)
		defer cancel()
		keys, err := r.load(ctx)
		if err != nil && r.fetcher.ctx.Err() == nil {
			r.fetcher.failures.Add(1)
			r.fetcher.log.Warn("the keys of an issuer cannot be fetched", "issuer", r.conf.URL, "error", reasonOf(err))
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if err != nil {
			r.failure = reasonOf(err)
		} else {
			r.keys, r.fetched, r.failure = keys, now, ""
		}
		r.flight, r.slow, r.checked = nil, false, r.fetcher.clock()
		close(flight)
	})
	if started {
		r.begun, r.flight, r.flightBegun = now, flight, time.Now()
	}
	return started
}

// reasonOf describes a fetch error. The description is safe to log, because it contains no text
// from the remote server.
func reasonOf(err error) string {
	for _, known := range []error{errRedirect, errLocal, errResponse, outbound.ErrBusy} {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "its certificate does not verify: put the issuer with --ca if it has a CA of its own"
	}
	if e, ok := errors.AsType[*outbound.ProxyError](err); ok {
		return e.Error()
	}
	if e, ok := errors.AsType[statusError](err); ok {
		return e.Error()
	}
	if e, ok := errors.AsType[*ConfigError](err); ok {
		return e.Error()
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "it does not respond in time"
	}
	return "it cannot be reached"
}

func (r *remote) load(ctx context.Context) (keySet, error) {
	from := r.conf.KeysURL
	if from == "" {
		// Get the URL of the keys from the discovery document (OpenID Connect Discovery 1.0,
		// section 4).
		data, err := r.get(ctx, strings.TrimSuffix(r.conf.URL, "/")+"/.well-known/openid-configuration",
			"application/json")
		if err != nil {
			return nil, err
		}
		var doc struct {
			Issuer string `json:"issuer"`
			Keys   string `json:"jwks_uri"`
		}
		err = json.Unmarshal(data, &doc)
		r.mu.Lock()
		r.namedIssuer = doc.Issuer
		r.mu.Unlock()
		if err != nil || doc.Issuer != r.conf.URL || checkURL("jwks_uri", doc.Keys) != nil {
			return nil, errResponse
		}
		from = doc.Keys
		var ssoEndpoints endpoints
		// errors are ignored: only single sign-on needs these endpoints
		_ = json.Unmarshal(data, &ssoEndpoints)
		r.mu.Lock()
		r.ssoEndpoints = ssoEndpoints
		r.mu.Unlock()
	}
	// A Kubernetes API server returns its keys only if the request accepts the JWKS media type (RFC
	// 7517, section 8.5).
	data, err := r.get(ctx, from, "application/jwk-set+json, application/json")
	if err != nil {
		return nil, err
	}
	return parseKeySet(data)
}

func (r *remote) get(ctx context.Context, from, accept string) ([]byte, error) {
	u, err := url.Parse(from)
	if err != nil {
		return nil, errResponse
	}
	host := u.Host
	for range 1 + maxRedirects {
		req := &http.Request{Method: http.MethodGet, URL: u, Header: http.Header{"Accept": {accept}}}
		resp, err := r.transport.RoundTrip(req.WithContext(ctx))
		if err != nil {
			return nil, err
		}
		if resp.StatusCode == http.StatusOK {
			data, err := io.ReadAll(resp.Body)
			if _ = resp.Body.Close(); errors.Is(err, outbound.ErrTooLarge) {
				return nil, errResponse
			}
			return data, err
		}
		_ = resp.Body.Close()
		if u, err = resp.Location(); err != nil || resp.StatusCode/100 != 3 {
			return nil, statusError(resp.StatusCode)
		}
		if u.Scheme != "https" || u.Host != host {
			break
		}
	}
	return nil, errRedirect
}
