package target

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/crypto/secret"
)

// httpKey changes a key at a service, with the requests that a description lists (httpkeyformat.go). Either an account has several keys, which
// the service lists, or two accounts with one key each take turns (turns.go).
type httpKey struct{ guard guard }

// NewHTTPKey makes the target of kind "http-key". It may reach the addresses that a webhook may reach.
func NewHTTPKey(w Webhook) Target { return httpKey{guard{w.Allow, w.Cluster}} }

// keyCall is one call of httpKey.
type keyCall struct {
	inTurn
	service *description
	url     *url.URL
	tls     *tls.Config
	idField string // of the secret: the id by which the service knows the key

	api    httpAPI
	scopes map[string]Value // what {scope.field} stands for
}

func readHTTPKey(config map[string]string) (*keyCall, error) {
	o := read(config)
	c := &keyCall{idField: o.text("id_field", "key_id")}
	c.inTurn = inTurn{new(o.password()), c}
	var err error
	if c.service, err = parseDescription(o.text("description", "")); err != nil {
		return c, fmt.Errorf("option description: %w", err)
	}
	c.tls = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: o.authority(o.text("ca", "")), ServerName: o.text("server_name", "")}
	text := o.text("url", c.service.URL)
	if c.url, err = url.Parse(text); err != nil || c.url.Scheme != "https" || c.url.Hostname() == "" || strings.ContainsAny(text, "@?#{") {
		o.fail("option url has the form https://HOST[:PORT][/PATH]")
	}
	if c.turns = o.list("accounts"); c.turns == nil {
		c.turns = c.service.Accounts
	}
	if c.service.Left == nil {
		o.twoAccounts(c.turns)
	} else if c.turns != nil {
		o.fail("option accounts is of no use: an account has several keys at this service")
	}
	if c.idField == c.fields.password || c.idField == c.fields.username {
		o.fail("option id_field names the field of the name or the key")
	}
	return c, o.done()
}

func (h httpKey) Check(config map[string]string) error {
	c, err := readHTTPKey(config)
	if err != nil {
		return err
	}
	return h.guard.checkURL(c.url)
}

// call runs f, and closes its connections.
func (h httpKey) call(name string, a Attempt, f func(*keyCall) error) error {
	c, wrong := readHTTPKey(a.Config)
	if err := c.begin("http-key", name, a, wrong); err != nil {
		return err
	}
	c.scopes = map[string]Value{"admin": a.Admin, "now": a.Old, "login": {}}
	if a.Old == nil {
		c.scopes["now"] = Value{c.fields.username: secret.Copy([]byte(c.username))}
	}
	c.api = newHTTPAPI(c.step, c.url, c.tls, &net.Dialer{ControlContext: h.guard.control})
	defer c.api.close()
	return f(c)
}

func (h httpKey) Stage(ctx context.Context, a Attempt) (next Value, err error) {
	err = h.call("stage", a, func(c *keyCall) error {
		var keys []listedKey
		if next, keys, err = c.prepare(ctx); err != nil || !c.service.serviceMakes() {
			return err
		}
		if err := c.revokeAll(ctx, c.lost(keys)); err != nil {
			return err
		}
		return c.grant(ctx, next)
	})
	return next, err
}

// prepare checks what a rotation needs, and changes nothing. It returns a proposal for the next value, and the keys of the account.
func (c *keyCall) prepare(ctx context.Context) (next Value, keys []listedKey, err error) {
	if err := c.spareAdministrator(); err != nil {
		return nil, nil, err
	}
	if next, err = c.stage(); err != nil { // there is no name, and not every service needs one
		next = c.next(c.a.Old, "", c.length)
		delete(next, c.fields.username)
	}
	if err := c.proveOld(ctx); err != nil {
		return nil, nil, err
	}
	if err := c.enter(ctx, c.a.Old, next); err != nil || c.service.Left == nil {
		return next, nil, err
	}
	if keys, err = c.list(ctx); err != nil {
		return nil, nil, err
	}
	if c.a.Old != nil && !c.a.Reset && !slices.ContainsFunc(keys, c.isOld) {
		return nil, nil, c.permanent("the current key could not be ended later: store its id, as %s lists it, in the field %s of the secret",
			c.service.Left.Do, c.idField)
	}
	return next, keys, nil
}

func (h httpKey) Apply(ctx context.Context, a Attempt) error {
	return h.call("apply", a, func(c *keyCall) error {
		if c.service.serviceMakes() {
			return nil
		}
		if err := c.enter(ctx, a.New); err != nil {
			return err
		}
		return c.apply(ctx)
	})
}

func (h httpKey) Verify(ctx context.Context, a Attempt) error {
	return h.call("verify", a, func(c *keyCall) error { return final(c.prove(ctx, a.New)) })
}

func (h httpKey) Retire(ctx context.Context, a Attempt) error {
	return h.call("retire", a, func(c *keyCall) error {
		c.scopes["now"] = a.New
		if err := c.enter(ctx); err != nil {
			return err
		}
		if c.service.Left == nil {
			return c.retire(ctx)
		}
		if err := c.proveNew(ctx); err != nil {
			return err
		}
		keys, err := c.list(ctx)
		if err != nil {
			return err
		}
		// A service may give the id of an ended key to another key. So the old id counts only while the old key is valid.
		valid, err := c.valid(ctx, a.Old)
		if err != nil {
			return err
		}
		keys = slices.DeleteFunc(keys, func(k listedKey) bool {
			ends := c.earlier(k) || valid && c.isOld(k)
			return !ends || k.name == c.keyName()
		})
		if err := c.revokeAll(ctx, keys); err != nil {
			return err
		}
		return c.proveEnded(ctx, a.Old)
	})
}

func (h httpKey) Fence(ctx context.Context, a Attempt) error {
	return h.call("fence", a, func(c *keyCall) error {
		if err := c.enter(ctx, a.Old); err != nil {
			return err
		}
		if c.service.Left == nil {
			return c.fence(ctx)
		}
		keys, err := c.list(ctx)
		if err != nil {
			return err
		}
		lost := c.lost(keys)
		own := slices.DeleteFunc(keys, func(k listedKey) bool { return k.name != c.keyName() })
		return c.revokeAll(ctx, append(lost, own...))
	})
}

func (h httpKey) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	err := h.call("try", a, func(c *keyCall) error {
		next, keys, err := c.prepare(ctx)
		if err != nil {
			return err
		}
		if a.Old != nil {
			r.add(Passed, "%s accepts the current key", c.url.Host)
		}
		for _, request := range []*keyRequest{c.service.Login, c.service.Check, c.service.Left} {
			if request != nil {
				r.add(Passed, "%s succeeds", request.Do)
			}
		}
		if lost := c.lost(keys); len(lost) > 0 {
			r.add(Warning, "the next rotation ends %d more keys of this secret, which earlier attempts have made", len(lost))
		}
		r.add(Unchecked, "the right to make and end keys: only a change would show it")
		if c.turns != nil {
			r.add(Unchecked, "whether %s and %s have the same rights", c.turns[0], c.turns[1])
		}
		valid, err := c.valid(ctx, next)
		if valid {
			return c.permanent("%s accepts a random key, so it proves nothing: choose a request that needs a login", c.service.Proof.Do)
		}
		return err
	})
	r.check(err, "the service refuses a random key")
	return r
}

// listedKey is a key as the service lists it.
type listedKey struct{ name, id string }

// mark is how the names of all keys of this secret begin. Other secrets and other clusters have other marks.
func (c *keyCall) mark() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x/%s/%s", c.a.Cluster, c.a.Vault, c.a.Path))
	return fmt.Sprintf("hizo-%x-", sum[:8])
}

// keyName is the name of this attempt's key. Names sort as attempts do, so a late call can spare the keys of later attempts.
func (c *keyCall) keyName() string { return fmt.Sprintf("%s%x", c.mark(), c.a.ID) }

func (c *keyCall) earlier(k listedKey) bool {
	return strings.HasPrefix(k.name, c.mark()) && k.name < c.keyName()
}

func (c *keyCall) isOld(k listedKey) bool { return k.id == string(c.a.Old[c.idField].Reveal()) }

// lost returns the keys of earlier attempts that nobody is given. It returns none if it can't tell them from the current key.
func (c *keyCall) lost(keys []listedKey) []listedKey {
	if c.a.Old != nil && !slices.ContainsFunc(keys, c.isOld) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(keys), func(k listedKey) bool { return !c.earlier(k) || c.isOld(k) })
}

func (c *keyCall) list(ctx context.Context) ([]listedKey, error) {
	left := c.service.Left
	body, err := c.do(ctx, left, c.service.Admin)
	if err != nil {
		return nil, err
	}
	items, ok := jsonAt(body, left.Items).([]any)
	if !ok {
		return nil, c.permanent("%s: the answer has no list at %q", left.Do, left.Items)
	}
	keys := make([]listedKey, len(items))
	for i, item := range items {
		if keys[i] = (listedKey{jsonText(item, left.Name), jsonText(item, left.ID)}); keys[i].id == "" {
			return nil, c.permanent("%s: an item of the list has no id at %s", left.Do, left.ID)
		}
	}
	return keys, nil
}

func (c *keyCall) revokeAll(ctx context.Context, keys []listedKey) error {
	for _, k := range keys {
		v := maps.Clone(c.scopes["now"])
		v[c.idField] = secret.Copy([]byte(k.id))
		if err := c.revoke(ctx, v); err != nil {
			return err
		}
	}
	return nil
}
