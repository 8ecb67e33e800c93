// Package httpkey rotates an API key at an HTTP service. A YAML description (description.go)
// defines the requests to send. If the service can list an account's keys, the new key is added to
// the same account as the old key. Otherwise, rotations alternate between two accounts with one key
// each (target.Alternation).
package httpkey

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/internal/jsonapi"
	"github.com/hizo/hizo/crypto/secret"
)

// rotator implements target.Target.
type rotator struct{ guard target.Guard }

// New returns the target of kind "http-key". It connects only to addresses that guard allows.
func New(guard target.Guard) target.Target { return rotator{guard} }

// call is the state of one rotation step.
type call struct {
	target.Alternation
	service *description
	url     *url.URL
	tls     *tls.Config
	idField string // field of the secret that stores the key's ID at the service

	api    jsonapi.Client
	scopes map[string]target.Value // values of the {scope.field} placeholders
}

func readOptions(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	c := &call{idField: o.Text("id_field", "key_id")}
	c.Alternation = target.Alternation{PasswordCall: new(o.PasswordCall()), Server: c}
	var err error
	if c.service, err = parseDescription(o.Text("description", "")); err != nil {
		return c, fmt.Errorf("option description: %w", err)
	}
	c.tls = &tls.Config{
		MinVersion: tls.VersionTLS12, RootCAs: o.RootCAs(o.Text("ca", "")), ServerName: o.Text("server_name", ""),
	}
	text := o.Text("url", c.service.URL)
	if c.url, err = url.Parse(text); err != nil || c.url.Scheme != "https" || c.url.Hostname() == "" ||
		strings.ContainsAny(text, "@?#{") {
		o.Fail("option url has the form https://HOST[:PORT][/PATH]")
	}
	if c.Accounts = o.List("accounts"); c.Accounts == nil {
		c.Accounts = c.service.Accounts
	}
	if c.service.Left == nil {
		o.TwoAccounts(c.Accounts)
	} else if c.Accounts != nil {
		o.Fail("option accounts is of no use: an account has several keys at this service")
	}
	if c.idField == c.Fields.PasswordField || c.idField == c.Fields.UsernameField {
		o.Fail("option id_field names the field of the name or the key")
	}
	return c, o.Err()
}

func (h rotator) Check(config map[string]string) error {
	c, err := readOptions(config)
	if err != nil {
		return err
	}
	return h.guard.CheckURL(c.url)
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	c, _ := readOptions(config) // Check reports invalid options
	return target.URLHostPorts(c.url)
}

// call runs f for one rotation step, and then closes the step's connections.
func (h rotator) call(name string, a target.Attempt, f func(*call) error) error {
	c, wrong := readOptions(a.Config)
	if err := c.Begin("http-key", name, a, wrong); err != nil {
		return err
	}
	c.scopes = map[string]target.Value{"admin": a.Admin, "now": a.Old, "login": {}}
	if a.Old == nil {
		c.scopes["now"] = target.Value{c.Fields.UsernameField: secret.Copy([]byte(c.InitialUsername))}
	}
	c.api = jsonapi.NewClient(c.Step, c.url, c.tls, h.guard.Dial)
	defer c.api.Close()
	return f(c)
}

func (h rotator) Stage(ctx context.Context, a target.Attempt) (next target.Value, err error) {
	err = h.call("stage", a, func(c *call) error {
		var keys []listedKey
		if next, keys, err = c.prepare(ctx); err != nil || !c.service.serviceGenerates() {
			return err
		}
		if err := c.revokeAll(ctx, c.orphanedKeys(keys)); err != nil {
			return err
		}
		return c.Grant(ctx, next)
	})
	return next, err
}

// prepare checks the prerequisites of a rotation without changing anything. It returns a candidate
// for the next value, and the account's keys.
func (c *call) prepare(ctx context.Context) (next target.Value, keys []listedKey, err error) {
	if err := c.CheckNotAdmin(); err != nil {
		return nil, nil, err
	}
	if next, err = c.NextValue(); err != nil { // NextValue fails without a user name, but not every service needs one
		next = c.WithNewPassword(c.Attempt.Old, "", c.Length)
		delete(next, c.Fields.UsernameField)
	}
	if err := c.VerifyOld(ctx); err != nil {
		return nil, nil, err
	}
	if err := c.loginAndCheck(ctx, c.Attempt.Old, next); err != nil || c.service.Left == nil {
		return next, nil, err
	}
	if keys, err = c.list(ctx); err != nil {
		return nil, nil, err
	}
	if c.Attempt.Old != nil && !c.Attempt.Reset && !slices.ContainsFunc(keys, c.isOld) {
		return nil, nil,
			c.Permanent("the current key could not be revoked later: store its id, as %s lists it, in the field %s of the secret",
				c.service.Left.Do, c.idField)
	}
	return next, keys, nil
}

func (h rotator) Apply(ctx context.Context, a target.Attempt) error {
	return h.call("apply", a, func(c *call) error {
		if c.service.serviceGenerates() {
			return nil
		}
		if err := c.loginAndCheck(ctx, a.New); err != nil {
			return err
		}
		return c.Apply(ctx)
	})
}

func (h rotator) Verify(ctx context.Context, a target.Attempt) error {
	return h.call("verify", a, func(c *call) error { return target.PermanentIfRejected(c.VerifyLogin(ctx, a.New)) })
}

func (h rotator) Retire(ctx context.Context, a target.Attempt) error {
	return h.call("retire", a, func(c *call) error {
		c.scopes["now"] = a.New
		if err := c.loginAndCheck(ctx); err != nil {
			return err
		}
		if c.service.Left == nil {
			return c.Retire(ctx)
		}
		if err := c.VerifyNew(ctx); err != nil {
			return err
		}
		keys, err := c.list(ctx)
		if err != nil {
			return err
		}
		// The old key's ID can be trusted only while the old key is valid. Once a key is revoked,
		// the service may reuse its ID for another key.
		valid, err := c.IsValid(ctx, a.Old)
		if err != nil {
			return err
		}
		keys = slices.DeleteFunc(keys, func(k listedKey) bool {
			ends := c.isEarlier(k) || valid && c.isOld(k)
			return !ends || k.name == c.keyName()
		})
		if err := c.revokeAll(ctx, keys); err != nil {
			return err
		}
		return c.VerifyRevoked(ctx, a.Old)
	})
}

func (h rotator) Fence(ctx context.Context, a target.Attempt) error {
	return h.call("fence", a, func(c *call) error {
		if err := c.loginAndCheck(ctx, a.Old); err != nil {
			return err
		}
		if c.service.Left == nil {
			return c.Fence(ctx)
		}
		keys, err := c.list(ctx)
		if err != nil {
			return err
		}
		lost := c.orphanedKeys(keys)
		own := slices.DeleteFunc(keys, func(k listedKey) bool { return k.name != c.keyName() })
		return c.revokeAll(ctx, append(lost, own...))
	})
}

func (h rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	err := h.call("dry-run", a, func(c *call) error {
		next, keys, err := c.prepare(ctx)
		if err != nil {
			return err
		}
		if a.Old != nil {
			r.Add(target.Passed, "%s accepts the current key", c.url.Host)
		}
		for _, request := range []*keyRequest{c.service.Login, c.service.Check, c.service.Left} {
			if request != nil {
				r.Add(target.Passed, "%s succeeds", request.Do)
			}
		}
		if lost := c.orphanedKeys(keys); len(lost) > 0 {
			r.Add(target.Warning,
				"the next rotation revokes %d more keys of this secret, which earlier attempts created", len(lost))
		}
		r.Add(target.Unchecked, "the permission to create and revoke keys: only a change would show it")
		if c.Accounts != nil {
			r.Add(target.Unchecked, "whether %s and %s have the same permissions", c.Accounts[0], c.Accounts[1])
		}
		valid, err := c.IsValid(ctx, next)
		if valid {
			return c.Permanent("%s accepts a random key, so it proves nothing: choose a request that needs a login",
				c.service.Proof.Do)
		}
		return err
	})
	r.Check(err, "the service rejects a random key")
	return r
}

// listedKey is a key as the service lists it.
type listedKey struct{ name, id string }

// keyPrefix returns the name prefix of this secret's keys. It differs between secrets and between
// clusters.
func (c *call) keyPrefix() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x/%s/%s", c.Attempt.Cluster, c.Attempt.Vault, c.Attempt.Path))
	return fmt.Sprintf("hizo-%x-", sum[:8])
}

// keyName returns the name of the key that this rotation creates. Keys of later rotations have
// names that sort later, so a delayed call can recognize newer keys and avoid revoking them.
func (c *call) keyName() string { return fmt.Sprintf("%s%x", c.keyPrefix(), c.Attempt.ID) }

func (c *call) isEarlier(k listedKey) bool {
	return strings.HasPrefix(k.name, c.keyPrefix()) && k.name < c.keyName()
}

func (c *call) isOld(k listedKey) bool { return k.id == string(c.Attempt.Old[c.idField].Reveal()) }

// orphanedKeys returns the keys that earlier rotations created but never put into use. If the
// secret's current key cannot be found among the keys, it returns nil, because any of them might be
// in use.
func (c *call) orphanedKeys(keys []listedKey) []listedKey {
	if c.Attempt.Old != nil && !slices.ContainsFunc(keys, c.isOld) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(keys), func(k listedKey) bool { return !c.isEarlier(k) || c.isOld(k) })
}

// maxListBytes limits the total size of the key names and IDs across all pages of a key list.
const maxListBytes = 1 << 20

// nextPageLink matches a Link header that points to a further page (RFC 8288).
var nextPageLink = regexp.MustCompile(`rel="?next\b`)

// list returns all of the account's keys. If the list is paginated, it reads until a page is empty
// or has "has_more": false. It returns an error if it detects that the list is incomplete, because
// a key that is missing from the list would never be revoked.
func (c *call) list(ctx context.Context) (keys []listedKey, _ error) {
	left := c.service.Left
	parameter, query, size := left.Page+left.After, url.Values{}, 0
	for page := 1; ; page++ {
		response, err := c.do(ctx, left, c.service.Admin, query)
		if err != nil {
			return nil, err
		}
		items, ok := jsonapi.At(response.Body, left.Items).([]any)
		if !ok {
			return nil, c.Permanent("%s: the response has no list at %q", left.Do, left.Items)
		}
		before := len(keys)
		for _, item := range items {
			k := listedKey{jsonapi.Text(item, left.Name), jsonapi.Text(item, left.ID)}
			if k.id == "" {
				return nil, c.Permanent("%s: an item of the list has no id at %s", left.Do, left.ID)
			}
			keys, size = append(keys, k), size+len(k.name)+len(k.id)
		}
		more, known := jsonapi.At(response.Body, "/has_more").(bool)
		more = more || slices.ContainsFunc(response.Header.Values("Link"), nextPageLink.MatchString)
		switch {
		case parameter == "" && more:
			return nil, c.Permanent("%s: the list has more pages: add page or after to left in the description", left.Do)
		case !more && (known || parameter == "" || len(items) == 0):
			return keys, nil
		case len(items) == 0 || before > 0 && keys[before-1] == keys[len(keys)-1]:
			// The list can also appear not to advance if a key was created between two page
			// requests. That is temporary, so return a transient error.
			return nil, c.Transient(nil, "%s: the parameter %s does not select the next page", left.Do, parameter)
		case size > maxListBytes:
			return nil, c.Permanent("%s: the names and ids in the list exceed %d bytes", left.Do, maxListBytes)
		case left.Page != "":
			query.Set(parameter, strconv.Itoa(page+1))
		default:
			query.Set(parameter, keys[len(keys)-1].id)
		}
	}
}

func (c *call) revokeAll(ctx context.Context, keys []listedKey) error {
	for _, k := range keys {
		v := maps.Clone(c.scopes["now"])
		v[c.idField] = secret.Copy([]byte(k.id))
		if err := c.Revoke(ctx, v); err != nil {
			return err
		}
	}
	return nil
}
