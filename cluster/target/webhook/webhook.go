// Package webhook rotates a secret by calling a user-supplied service. It sends one HTTPS POST per
// rotation step, signed with a shared key (target.SignRequest). The service must follow the
// contract of target.Target, because Hizo resends requests that may have been lost. Only the
// response's status code matters:
//
//	2xx                  done
//	401, 403             try again: the key may be rotating too
//	408, 425, 429, 5xx   try again
//	any other            permanent failure
package webhook

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
)

// rotator implements target.Target.
type rotator struct{ guard target.Guard }

// New returns the target of kind "webhook".
func New(guard target.Guard) target.Target { return rotator{guard} }

type options struct {
	url      *url.URL
	fields   target.Fields
	length   int
	actions  []string
	sendOld  bool
	timeout  time.Duration
	roots    *x509.CertPool
	hostname string
}

var allActions = []string{"apply", "verify", "retire", "fence"}

func readOptions(config map[string]string) (options, error) {
	o := target.ReadOptions(config)
	c := options{
		fields: o.Fields(), length: o.PasswordLength(), actions: o.List("actions"),
		sendOld: o.Choice("send_old", "no", "yes") == "yes",
		timeout: time.Duration(o.Number("timeout_seconds", 15, 1, 120)) * time.Second,
		roots:   o.RootCAs(o.Text("ca", "")), hostname: o.Text("server_name", ""),
	}
	text := o.Text("url", "")
	u, err := url.Parse(text)
	switch {
	case text == "":
		o.Fail("option url is missing")
	case err != nil: // do not wrap err, whose text could include a password from the URL
		o.Fail("option url is not a URL")
	case u.Scheme != "https":
		o.Fail("option url does not begin with https://")
	case u.User != nil:
		o.Fail("option url must not hold a user: options hold no secrets, and requests are signed")
	case u.Hostname() == "" || u.Fragment != "" || u.Opaque != "":
		o.Fail("option url has the form https://host/path")
	}
	c.url = u
	if c.actions == nil {
		c.actions = allActions
	}
	for _, a := range c.actions {
		if !slices.Contains(allActions, a) {
			o.Fail("option actions: %q is none of %s", a, strings.Join(allActions, ", "))
		}
	}
	if !slices.Contains(c.actions, "apply") {
		o.Fail("option actions: without apply, no request would change the value")
	}
	return c, o.Err()
}

// Check validates the options. It rejects a URL with an IP address that the network guard
// (target.Guard) blocks. Host names are checked later, when a request is sent.
func (w rotator) Check(config map[string]string) error {
	c, err := readOptions(config)
	if err != nil {
		return err
	}
	return w.guard.CheckURL(c.url)
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	c, _ := readOptions(config) // Check reports invalid options
	return target.URLHostPorts(c.url)
}

// TimeLimit implements rotate.TimeLimited.
func (rotator) TimeLimit(config map[string]string) time.Duration {
	c, _ := readOptions(config) // the call itself reports wrong options
	return c.timeout
}

func (w rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	switch c, err := readOptions(a.Config); {
	case err != nil:
		r.Add(target.Failed, "%v", err)
	case !slices.Contains(c.actions, "verify"):
		r.Add(target.Warning,
			"option actions has no verify: a rotation finishes without proof that the new value is valid")
		r.Add(target.Unchecked, "whether %s is reachable: only verify asks without a change", c.url.Host)
	default:
		r = target.DryRunByVerify(ctx, w, a, c.fields.PasswordField, c.url.Host)
	}
	return r
}

func (w rotator) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	c, err := readOptions(a.Config)
	if err != nil {
		return nil, target.Step{Kind: "webhook", Name: "stage"}.Permanent("%v", err)
	}
	if err := target.VerifyCurrent(ctx, w, a, c.fields.PasswordField); err != nil {
		return nil, err
	}
	v := c.fields.WithNewPassword(a.Old, string(a.Old[c.fields.UsernameField].Reveal()), c.length)
	if v[c.fields.UsernameField].Len() == 0 {
		delete(v, c.fields.UsernameField)
	}
	return v, nil
}

func (w rotator) Apply(ctx context.Context, a target.Attempt) error { return w.post(ctx, a, "apply") }
func (w rotator) Verify(ctx context.Context, a target.Attempt) error {
	return w.post(ctx, target.AttemptForVerify(a), "verify")
}
func (w rotator) Retire(ctx context.Context, a target.Attempt) error { return w.post(ctx, a, "retire") }
func (w rotator) Fence(ctx context.Context, a target.Attempt) error  { return w.post(ctx, a, "fence") }

// requestBody is the body of a request. Values are in base64.
type requestBody struct {
	Attempt string            `json:"attempt"`
	Action  string            `json:"action"`
	Vault   string            `json:"vault"`
	Path    string            `json:"path"`
	New     map[string][]byte `json:"new,omitempty"`
	Old     map[string][]byte `json:"old,omitempty"` // sent only if the send_old option is "yes"
}

var keyIDText = regexp.MustCompile(`^[A-Za-z0-9._:-]{1,64}$`)

func (w rotator) post(ctx context.Context, a target.Attempt, action string) error {
	s := target.Step{Kind: "webhook", Name: action}
	c, err := readOptions(a.Config)
	if err != nil {
		return s.Permanent("%v", err)
	}
	if !slices.Contains(c.actions, action) {
		return nil
	}
	key, keyID := a.Admin["key"], string(a.Admin["keyid"].Reveal())
	if keyID == "" {
		keyID = "hizo"
	}
	if key.Len() < 16 || !keyIDText.MatchString(keyID) {
		return s.Permanent("requests are signed: set option admin to a secret with the field key, of at least 16 bytes (and keyid, if the receiver has several)")
	}
	id := hex.EncodeToString(a.ID[:])
	message := requestBody{Attempt: id, Action: action, Vault: a.Vault, Path: a.Path, New: target.RevealFields(a.New)}
	if c.sendOld {
		message.Old = target.RevealFields(a.Old)
	}
	body, err := json.Marshal(message)
	if err != nil {
		return s.Permanent("the request does not encode")
	}
	defer clear(body)
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, c.url.String(), bytes.NewReader(body))
	if err != nil {
		return s.Permanent("cannot build a request from option url")
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("User-Agent", "hizo")
	r.Header.Set("Hizo-Attempt", id)
	r.Header.Set("Hizo-Action", action)
	r.Header.Set("Idempotency-Key", id+"-"+action)
	target.SignRequest(r, body, key.Reveal(), keyID, time.Now())

	response, err := w.guard.Transport(c.roots, c.hostname).RoundTrip(r)
	if err != nil {
		return s.HTTPError(ctx, c.url, err)
	}
	_ = response.Body.Close() // the body is not read, because it could echo a secret
	switch code := response.StatusCode; {
	case code >= 200 && code < 300:
		return nil
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return s.Transient(nil, "%s does not accept the signature (status %d): check that both sides have the same key",
			c.url.Host, code)
	case code >= 500, code == http.StatusRequestTimeout, code == http.StatusTooEarly,
		code == http.StatusTooManyRequests:
		return s.Transient(nil, "%s responded with status %d", c.url.Host, code)
	case code >= 300 && code < 400:
		return s.Permanent("%s responded with status %d: redirects are not followed, set option url to where it points",
			c.url.Host, code)
	default:
		return s.Permanent("%s responded with status %d", c.url.Host, code)
	}
}
