package issuer

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

// Check tests the configuration against the identity provider, as far as that is possible without a
// user. It fetches the discovery document and the keys. It starts a browser login if redirectURL is
// not empty, and a device login if deviceCode is true.
//
// Any error is a *ConfigError. A non-empty warning describes a non-fatal problem: the provider did
// not respond to a request, or it allows only the device flow.
func (p *Provider) Check(ctx context.Context, redirectURL string, deviceCode bool) (warning string, _ error) {
	e, err := p.checkDiscovery(ctx)
	if err != nil {
		return "", err
	}
	var browser, device error
	if deviceCode {
		if device = p.tryDevice(ctx); device != nil && !isTemporary(device) {
			return "", configError("device_code", "the command line cannot log in (%s): allow the device grant for "+
				"the client, name another client with --device-client-id, or leave out --device-code", describe(device))
		}
	}
	if redirectURL != "" {
		if browser = p.tryBrowser(ctx, e, redirectURL); browser != nil && !isTemporary(browser) {
			problem := fmt.Sprintf("the web UI cannot log in (%s): check the client ID and secret, and register the "+
				"redirect URI %s for the authorization code grant", describe(browser), redirectURL)
			if deviceCode {
				return problem, nil
			}
			return "", configError("client_id", "%s", problem)
		}
	}
	if err := cmp.Or(device, browser); err != nil {
		return fmt.Sprintf("the client could not be checked (%s): try a login", describe(err)), nil
	}
	return "", nil
}

func isTemporary(err error) bool {
	why, _ := Reason(err)
	return why == Unavailable || why == SlowDown
}

func describe(err error) string {
	if r, ok := errors.AsType[*Rejection](err); ok {
		return r.Describe()
	}
	return err.Error()
}

func (p *Provider) checkDiscovery(ctx context.Context) (endpoints, error) {
	if _, fresh := p.remote.discovered(); !fresh {
		p.remote.refresh(ctx, fetchTimeout) // a retry would have a new Provider, and so start over
	}
	e, err := p.endpoints(ctx)
	switch why, named := p.verifier.FetchFailure(), p.remote.discoveredIssuer(); {
	case strings.Contains(named, "{tenantid}"):
		// Reject Entra ID's multi-tenant endpoints ("common" and "organizations"), which accept
		// users from any organization.
		return e, configError("url", "the provider names the issuer \"%s\", which stands for every tenant: "+
			"use that URL with your tenant ID", sanitize(named))
	case named != "" && named != p.conf.URL:
		return e, configError("url", "the provider names the issuer \"%s\": "+
			"use exactly that URL, a final slash included", sanitize(named))
	case why != "":
		return e, configError("url", "the provider's discovery document and keys can't be read: %s. "+
			"The URL must equal the provider's issuer, a final slash included", why)
	case err != nil:
		return e, configError("url", "the provider names no https addresses for the logins of people")
	}
	return e, nil
}

// tryDevice tests the device flow: it requests a device code, and polls once. The poll is needed
// because some providers check the client secret only at that step. The device code is never shown
// to anyone, and expires unused.
func (p *Provider) tryDevice(ctx context.Context) error {
	d, err := p.BeginDevice(ctx)
	if err != nil {
		return err
	}
	if _, err := p.requestToken(ctx, p.device, d.grant()); isMismatch(err) {
		return err
	}
	return nil
}

// tryBrowser tests the browser flow: it requests the provider's login page, and tries to redeem an
// invalid authorization code. It ignores ambiguous failures, because a provider may respond
// differently to requests that do not come from a browser.
func (p *Provider) tryBrowser(ctx context.Context, e endpoints, redirectURL string) error {
	f := CodeFlow{RedirectURL: redirectURL, State: rand.Text(), Nonce: rand.Text(), Verifier: NewVerifier()}
	// Redeem an invalid code to test the client credentials. Ignore WrongRequest, because some
	// providers report an invalid code as an invalid request.
	_, err := p.requestToken(ctx, p.browser, f.grant(rand.Text()))
	if why, _ := Reason(err); why == WrongClient || isTemporary(err) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.authorizationURL(e, f), nil)
	if err != nil {
		return reject(Malformed)
	}
	resp, err := p.remote.transport.RoundTrip(req)
	if err != nil {
		return reject(Unavailable)
	}
	defer resp.Body.Close()
	// If the redirect URI is wrong, the provider responds with an error page. For any other error,
	// it redirects to the redirect URI (RFC 6749, section 4.1.2.1).
	if resp.StatusCode == http.StatusBadRequest {
		return &Rejection{Why: WrongRequest, ProviderText: "HTTP status 400"}
	}
	if to, err := resp.Location(); err == nil {
		if err := OAuthError(to.Query().Get("error"), to.Query().Get("error_description")); isMismatch(err) {
			return err
		}
	}
	return nil
}
