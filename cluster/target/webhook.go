package target

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Webhook is what a node's configuration says about webhooks.
type Webhook struct {
	Allow   []netip.Prefix  // addresses that are allowed although guard.go refuses them
	Cluster func() []string // hosts of the members: names or addresses, without ports
}

// webhook asks a service of the user's own to change a value. It sends one POST over HTTPS for each step, signed with a key
// that both sides have (signature.go). The service has to behave as Target says. If a request may have been lost, the same
// request is sent again. The answer is the status code:
//
//	2xx                  done
//	401, 403             try again: the key may be rotating too
//	408, 425, 429, 5xx   try again
//	any other            a person has to change something
type webhook struct{ guard guard }

// NewWebhook makes the target of kind "webhook".
func NewWebhook(w Webhook) Target { return webhook{guard{w.Allow, w.Cluster}} }

type hookOptions struct {
	url      *url.URL
	fields   fields
	length   int
	actions  []string
	sendOld  bool
	timeout  time.Duration
	roots    *x509.CertPool
	hostname string
}

var hookActions = []string{"apply", "verify", "retire", "fence"}

func readWebhook(config map[string]string) (hookOptions, error) {
	o := read(config)
	c := hookOptions{
		fields: o.fields(), length: o.length(), actions: o.list("actions"), sendOld: o.choice("send_old", "no", "yes") == "yes",
		timeout: time.Duration(o.number("timeout_seconds", 15, 1, 120)) * time.Second,
		roots:   o.authority(o.text("ca", "")), hostname: o.text("server_name", ""),
	}
	text := o.text("url", "")
	u, err := url.Parse(text)
	switch {
	case text == "":
		o.fail("option url is missing")
	case err != nil: // the text of this error could repeat a password in the URL
		o.fail("option url is not a URL")
	case u.Scheme != "https":
		o.fail("option url does not begin with https://")
	case u.User != nil:
		o.fail("option url must not hold a user: options hold no secrets, and requests are signed")
	case u.Hostname() == "" || u.Fragment != "" || u.Opaque != "":
		o.fail("option url has the form https://host/path")
	}
	c.url = u
	if c.actions == nil {
		c.actions = hookActions
	}
	for _, a := range c.actions {
		if !slices.Contains(hookActions, a) {
			o.fail("option actions: %q is none of %s", a, strings.Join(hookActions, ", "))
		}
	}
	if !slices.Contains(c.actions, "apply") {
		o.fail("option actions: without apply, no request would change the value")
	}
	return c, o.done()
}

// Check also refuses an address that the guard would refuse. The addresses of a name are checked when a request is sent.
func (w webhook) Check(config map[string]string) error {
	c, err := readWebhook(config)
	if err != nil {
		return err
	}
	return w.guard.checkURL(c.url)
}

// checkURL checks the value of option url, if its host is an address.
func (g guard) checkURL(u *url.URL) error {
	if a, err := netip.ParseAddr(u.Hostname()); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if err := g.check(ctx, a); err != nil {
			return fmt.Errorf("option url: %w; rotation.webhook_allow in the node's configuration can allow it", err)
		}
	}
	return nil
}

func (w webhook) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	switch c, err := readWebhook(a.Config); {
	case err != nil:
		r.add(Fails, "%v", err)
	case !slices.Contains(c.actions, "verify"):
		r.add(Warning, "option actions has no verify: a rotation finishes without proof that the new value is valid")
		r.add(Unchecked, "whether %s answers: only verify asks without a change", c.url.Host)
	default:
		r = rehearseByVerify(ctx, w, a, c.fields.password, c.url.Host)
	}
	return r
}

func (w webhook) Stage(ctx context.Context, a Attempt) (Value, error) {
	c, err := readWebhook(a.Config)
	if err != nil {
		return nil, step{"webhook", "stage"}.permanent("%v", err)
	}
	if err := proveByVerify(ctx, w, a, c.fields.password); err != nil {
		return nil, err
	}
	v := c.fields.next(a.Old, string(a.Old[c.fields.username].Reveal()), c.length)
	if v[c.fields.username].Len() == 0 {
		delete(v, c.fields.username)
	}
	return v, nil
}

func (w webhook) Apply(ctx context.Context, a Attempt) error { return w.post(ctx, a, "apply") }
func (w webhook) Verify(ctx context.Context, a Attempt) error {
	return w.post(ctx, forVerify(a), "verify")
}
func (w webhook) Retire(ctx context.Context, a Attempt) error { return w.post(ctx, a, "retire") }
func (w webhook) Fence(ctx context.Context, a Attempt) error  { return w.post(ctx, a, "fence") }

// hookBody is the body of a request. Values are in base64.
type hookBody struct {
	Attempt string            `json:"attempt"`
	Action  string            `json:"action"`
	Vault   string            `json:"vault"`
	Path    string            `json:"path"`
	New     map[string][]byte `json:"new,omitempty"`
	Old     map[string][]byte `json:"old,omitempty"` // with send_old=yes
}

var keyIDText = regexp.MustCompile(`^[A-Za-z0-9._:-]{1,64}$`)

func (w webhook) post(ctx context.Context, a Attempt, action string) error {
	s := step{"webhook", action}
	c, err := readWebhook(a.Config)
	if err != nil {
		return s.permanent("%v", err)
	}
	if !slices.Contains(c.actions, action) {
		return nil
	}
	key, keyID := a.Admin["key"], string(a.Admin["keyid"].Reveal())
	if keyID == "" {
		keyID = "hizo"
	}
	if key.Len() < 16 || !keyIDText.MatchString(keyID) {
		return s.permanent("requests are signed: set option admin to a secret with the field key, of at least 16 bytes (and keyid, if the receiver has several)")
	}
	id := hex.EncodeToString(a.ID[:])
	message := hookBody{Attempt: id, Action: action, Vault: a.Vault, Path: a.Path, New: bare(a.New)}
	if c.sendOld {
		message.Old = bare(a.Old)
	}
	body, err := json.Marshal(message)
	if err != nil {
		return s.permanent("the request does not encode")
	}
	defer clear(body)
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url.String(), bytes.NewReader(body))
	if err != nil {
		return s.permanent("option url does not make a request")
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("User-Agent", "hizo")
	r.Header.Set("Hizo-Attempt", id)
	r.Header.Set("Hizo-Action", action)
	r.Header.Set("Idempotency-Key", id+"-"+action)
	signRequest(r, body, key.Reveal(), keyID, time.Now())

	transport := w.transport(c)
	defer transport.CloseIdleConnections()
	client := http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Do(r)
	if err != nil {
		return hookError(ctx, s, c.url, err)
	}
	_ = response.Body.Close() // not read: it could repeat a value
	switch code := response.StatusCode; {
	case code >= 200 && code < 300:
		return nil
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return s.passing(nil, "%s does not accept the signature (status %d): check that both sides have the same key", c.url.Host, code)
	case code >= 500, code == http.StatusRequestTimeout, code == http.StatusTooEarly, code == http.StatusTooManyRequests:
		return s.passing(nil, "%s answers with status %d", c.url.Host, code)
	case code >= 300 && code < 400:
		return s.permanent("%s answers with status %d: redirections are not followed, set option url to where it points", c.url.Host, code)
	default:
		return s.permanent("%s answers with status %d", c.url.Host, code)
	}
}

// transport makes one connection, to an address that the guard has checked. It uses no proxy and no HTTP/2, and bounds the size
// of headers.
func (w webhook) transport(c hookOptions) *http.Transport {
	dialer := &net.Dialer{Timeout: 10 * time.Second, ControlContext: w.guard.control}
	return &http.Transport{
		Proxy: nil, DialContext: dialer.DialContext, DisableKeepAlives: true, DisableCompression: true,
		TLSClientConfig:     &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: c.roots, ServerName: c.hostname},
		TLSHandshakeTimeout: 10 * time.Second, MaxResponseHeaderBytes: 16 << 10,
	}
}

func hookError(ctx context.Context, s step, u *url.URL, err error) error {
	port := 443
	if p, err := net.LookupPort("tcp", u.Port()); err == nil && u.Port() != "" {
		port = p
	}
	if errors.Is(err, errGuarded) {
		// Not permanent: the attempt goes on when the url or the node's configuration has changed.
		return s.passing(nil, "%s has an address that this node does not send requests to; rotation.webhook_allow in the node's configuration can allow it", u.Host)
	}
	return s.network(ctx, address{host: u.Hostname(), port: port}, err)
}
