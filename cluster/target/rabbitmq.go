package target

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
)

// rabbitDialTimeout is short, so that a call has time for the other nodes.
const rabbitDialTimeout = 2 * time.Second

// rabbitMQ changes the passwords of two users in turn, through the management API. It never deletes a user, because the user's permissions
// and connections would go too.
type rabbitMQ struct{}

// NewRabbitMQ makes the target of kind "rabbitmq".
func NewRabbitMQ() Target { return rabbitMQ{} }

// rabbitCall is one call of rabbitMQ.
type rabbitCall struct {
	inTurn
	hosts, verifyAt []address

	nodes []httpAPI // one for each of hosts and verifyAt
	node  httpAPI   // gets the requests
}

func readRabbitMQ(config map[string]string) (*rabbitCall, error) {
	o, port := read(config), 15671
	if config["tls"] == "disable" {
		port = 15672
	}
	like := o.address(port)
	c := &rabbitCall{hosts: o.addresses("host", like), verifyAt: o.addresses("verify_at", like)}
	c.inTurn = inTurn{&passwordCall{fields: o.fields(), length: o.length(), turns: o.twoAccounts(o.list("accounts"))}, c}
	o.choice("mode", "alternating")
	return c, o.done()
}

func (rabbitMQ) Check(config map[string]string) error {
	_, err := readRabbitMQ(config)
	return err
}

// call runs f, and closes its connections.
func (rabbitMQ) call(name string, a Attempt, f func(*rabbitCall) error) error {
	c, wrong := readRabbitMQ(a.Config)
	if err := c.begin("rabbitmq", name, a, wrong); err != nil {
		return err
	}
	for _, host := range slices.Concat(c.hosts, c.verifyAt) {
		base := &url.URL{Scheme: "https", Host: host.String()}
		if host.tls == nil {
			base.Scheme = "http"
		}
		node := newHTTPAPI(c.step, base, host.tls, &net.Dialer{Timeout: rabbitDialTimeout})
		defer node.close()
		c.nodes = append(c.nodes, node)
	}
	return f(c)
}

// administer runs f at the first node that answers. The nodes of a cluster share their users.
func (m rabbitMQ) administer(ctx context.Context, name string, a Attempt, f func(*rabbitCall) error) error {
	return m.call(name, a, func(c *rabbitCall) (err error) {
		admin := adminOf(a.Admin)
		if !admin.given() {
			return c.permanent("set option admin to a secret with the fields username and password, of a user with the tag administrator")
		}
		for _, c.node = range c.nodes {
			if _, err = c.ask(ctx, http.MethodGet, "/api/users/NAME", admin.username, nil); err == nil {
				return f(c)
			}
		}
		return err
	})
}

// everywhere runs f at each node that is not passed over, and at least at one.
func (c *rabbitCall) everywhere(ctx context.Context, f func() error) (err error) {
	done := false
	for i, node := range c.nodes {
		c.node = node
		if err = f(); err != nil && !c.passedOver(ctx, i) {
			return err
		}
		done = done || err == nil
	}
	if done {
		return nil
	}
	return err
}

// passedOver reports whether node i is of option host and takes no connections. Such a node gets the users from its cluster when it returns.
func (c *rabbitCall) passedOver(ctx context.Context, i int) bool {
	if i >= len(c.hosts) {
		return false
	}
	conn, err := (&net.Dialer{Timeout: rabbitDialTimeout}).DialContext(ctx, "tcp", c.hosts[i].String())
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err != nil && ctx.Err() == nil
}

func (m rabbitMQ) Stage(ctx context.Context, a Attempt) (next Value, err error) {
	err = m.administer(ctx, "stage", a, func(c *rabbitCall) error {
		next, err = c.prepare(ctx)
		return err
	})
	return next, err
}

// prepare makes the next value. It refuses an account that can't enter all virtual hosts of the current one.
func (c *rabbitCall) prepare(ctx context.Context) (Value, error) {
	if err := c.spareAdministrator(); err != nil {
		return nil, err
	}
	if err := c.proveOld(ctx); err != nil {
		return nil, err
	}
	next, err := c.stage()
	if err != nil {
		return nil, err
	}
	name := c.of(next).username
	has, err := c.settings(ctx, "/api/users/NAME/permissions", name, "", "/vhost")
	if err != nil || c.old.username == "" {
		return next, err
	}
	needs, err := c.settings(ctx, "/api/users/NAME/permissions", c.old.username, "", "/vhost")
	if slices.ContainsFunc(needs, func(vhost string) bool { return !slices.Contains(has, vhost) }) {
		return nil, c.permanent("%s has no permissions in a virtual host that the current user may enter: add them with `rabbitmqctl set_permissions`", name)
	}
	return next, err
}

func (m rabbitMQ) Apply(ctx context.Context, a Attempt) error {
	return m.administer(ctx, "apply", a, func(c *rabbitCall) error { return c.apply(ctx) })
}

func (m rabbitMQ) Verify(ctx context.Context, a Attempt) error {
	return m.call("verify", a, func(c *rabbitCall) error {
		return final(c.everywhere(ctx, func() error { return c.prove(ctx, a.New) }))
	})
}

func (m rabbitMQ) Retire(ctx context.Context, a Attempt) error {
	return m.call("retire", a, func(c *rabbitCall) error {
		return c.everywhere(ctx, func() error { return c.retire(ctx) })
	})
}

func (m rabbitMQ) Fence(ctx context.Context, a Attempt) error {
	return m.administer(ctx, "fence", a, func(c *rabbitCall) error { return c.fence(ctx) })
}

func (m rabbitMQ) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	err := m.administer(ctx, "try", a, func(c *rabbitCall) error {
		if _, err := c.prepare(ctx); err != nil {
			return err
		}
		if err := c.compare(ctx, &r); err != nil {
			return err
		}
		for i, node := range c.nodes {
			if c.node = node; c.passedOver(ctx, i) {
				r.add(Warning, "%s takes no connections, so a rotation would pass over it", node.base.Host)
			} else if a.Old != nil {
				r.check(c.prove(ctx, a.Old), "%s accepts the current password", c.node.base.Host)
			}
		}
		r.add(Unchecked, "logins over AMQP, and loopback_users for the other account: passwords are proven at the management API")
		return nil
	})
	r.check(err, "both accounts exist, and the administrator may change them")
	return r
}

// compare reports what differs between the two accounts.
func (c *rabbitCall) compare(ctx context.Context, r *Rehearsal) error {
	for _, part := range []struct{ name, path, list, command string }{
		{"tags", "/api/users/NAME", "/tags", "list_users"},
		{"permissions", "/api/users/NAME/permissions", "", "list_user_permissions"},
		{"topic permissions", "/api/users/NAME/topic-permissions", "", "list_user_topic_permissions"},
		{"limits", "/api/user-limits/NAME", "", "list_user_limits"},
	} {
		var both [2][]string
		for i, name := range c.turns {
			var err error
			if both[i], err = c.settings(ctx, part.path, name, part.list, ""); err != nil {
				return err
			}
		}
		if slices.Equal(both[0], both[1]) {
			r.add(Passed, "%s and %s have the same %s", c.turns[0], c.turns[1], part.name)
		} else {
			r.add(Warning, "%s and %s differ in their %s: compare them with `rabbitmqctl %s`", c.turns[0], c.turns[1], part.name, part.command)
		}
	}
	return nil
}

// settings returns a part of each item of a list about a user: as JSON, sorted, and without the user's name. list and part are JSON pointers.
func (c *rabbitCall) settings(ctx context.Context, path, username, list, part string) ([]string, error) {
	body, err := c.ask(ctx, http.MethodGet, path, username, nil)
	items, _ := jsonAt(body, list).([]any)
	var all []string
	for _, item := range items {
		if object, ok := item.(map[string]any); ok {
			delete(object, "user")
		}
		text, _ := json.Marshal(jsonAt(item, part)) // it was decoded from JSON
		all = append(all, string(text))
	}
	slices.Sort(all)
	return all, err
}

// ask sends a request as the administrator. The user's name replaces NAME in the path.
func (c *rabbitCall) ask(ctx context.Context, method, path, username string, body any) (any, error) {
	answer, err := c.send(ctx, adminOf(c.a.Admin), method, strings.Replace(path, "NAME", url.PathEscape(username), 1), body)
	switch {
	case err != nil:
		return nil, err
	case answer.among(rabbitNoTag, "401 /reason=Not administrator user"):
		return nil, c.permanent("the administrator needs the tag administrator: add it with `rabbitmqctl set_user_tags`")
	case answer.status == http.StatusNotFound:
		return nil, c.permanent("%s knows no user %s: create it with `rabbitmqctl add_user`", c.node.base.Host, username)
	case answer.status/100 != 2:
		return nil, c.node.unexpected(method+" "+path, answer.status)
	}
	return answer.body, nil
}

func (c *rabbitCall) send(ctx context.Context, as login, method, path string, body any) (apiAnswer, error) {
	headers := map[string]string{"Authorization": basicAuth(as.username, string(as.password.Reveal()))}
	answer, err := c.node.send(ctx, method, path, headers, body)
	if answer.among(rabbitLoopback) {
		return answer, c.permanent("%s lets %s in from its own host only: remove the user from loopback_users in rabbitmq.conf", c.node.base.Host, as.username)
	}
	return answer, err
}

// Answers to a right password.
const (
	rabbitNoTag    = "401 /reason=Not management user"
	rabbitLoopback = "401 /reason=User can only log in via localhost"
)

func (c *rabbitCall) prove(ctx context.Context, v Value) error {
	user := c.of(v)
	if !user.given() {
		return c.permanent("the secret needs the fields %s and %s", c.fields.username, c.fields.password)
	}
	answer, err := c.send(ctx, user, http.MethodGet, "/api/whoami", nil)
	switch {
	case answer.among(rabbitLoopback) && c.name == "fence":
		return nil // jobs can't use the password, but it is set and has to end
	case err != nil, answer.among("200 /name="+user.username, rabbitNoTag):
		return err
	case answer.among("401 /reason=Login failed", "401 /reason=Not_Authorized"): // the words depend on the version
		return c.passing(ErrRefused, "%s refuses the password of %s", c.node.base.Host, user.username)
	}
	return c.passing(nil, "the answer of %s, with status %d, does not say whether the password is valid", c.node.base.Host, answer.status)
}

// grant sends the password as RabbitMQ stores it: four bytes of salt, then the SHA-256 of salt and password
// (https://www.rabbitmq.com/docs/passwords).
func (c *rabbitCall) grant(ctx context.Context, v Value) error {
	salt := make([]byte, 4)
	rand.Read(salt)
	hash := sha256.New()
	hash.Write(salt)
	hash.Write(c.of(v).password.Reveal())
	return c.setHash(ctx, c.of(v).username, base64.StdEncoding.EncodeToString(hash.Sum(salt)))
}

// revoke sets the empty hash, which no password has.
func (c *rabbitCall) revoke(ctx context.Context, v Value) error {
	return c.setHash(ctx, c.of(v).username, "")
}

// setHash reads the user first, because a PUT overwrites the tags, and creates a missing user without permissions.
func (c *rabbitCall) setHash(ctx context.Context, username, hash string) error {
	user, err := c.ask(ctx, http.MethodGet, "/api/users/NAME", username, nil)
	if err != nil {
		return err
	}
	_, err = c.ask(ctx, http.MethodPut, "/api/users/NAME", username, map[string]any{
		"password_hash": hash, "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": jsonAt(user, "/tags"),
	})
	return err
}
