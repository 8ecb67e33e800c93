// Package rabbitmq rotates the passwords of two alternating RabbitMQ users through the management
// API. It never deletes a user, because that would also delete the user's permissions and close its
// connections.
package rabbitmq

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/internal/jsonapi"
	"github.com/hizo/hizo/transport/outbound"
)

// rotator implements target.Target.
type rotator struct{}

// New returns the target of kind "rabbitmq".
func New() target.Target { return rotator{} }

// call is the state of one rotation step.
type call struct {
	target.Alternation
	hosts, verifyAt []target.Address

	nodes []jsonapi.Client // one client for each address in hosts and verifyAt
	node  jsonapi.Client   // client for the RabbitMQ node that currently receives the requests
	hung  []bool           // for each of nodes, whether findHung has found that it does not respond
}

func readOptions(config map[string]string) (*call, error) {
	o, port := target.ReadOptions(config), 15671
	if config["tls"] == "disable" {
		port = 15672
	}
	like := o.Address(port)
	c := &call{hosts: o.Addresses("host", like), verifyAt: o.Addresses("verify_at", like)}
	c.Alternation = target.Alternation{PasswordCall: &target.PasswordCall{
		Fields: o.Fields(), Length: o.PasswordLength(), Accounts: o.TwoAccounts(o.List("accounts")),
	}, Server: c}
	o.Choice("mode", "alternating")
	return c, o.Err()
}

func (rotator) Check(config map[string]string) error {
	_, err := readOptions(config)
	return err
}

// Destinations implements target.Destinations.
func (rotator) Destinations(config map[string]string) []string {
	c, _ := readOptions(config) // Check reports invalid options
	return target.HostPorts(c.hosts, c.verifyAt)
}

// call runs f for one rotation step, and then closes the step's connections.
func (rotator) call(ctx context.Context, name string, a target.Attempt, f func(*call) error) error {
	c, wrong := readOptions(a.Config)
	if err := c.Begin("rabbitmq", name, a, wrong); err != nil {
		return err
	}
	for _, host := range slices.Concat(c.hosts, c.verifyAt) {
		base := &url.URL{Scheme: "https", Host: host.String()}
		if host.TLS == nil {
			base.Scheme = "http"
		}
		node := jsonapi.NewClient(c.Step, base, host.TLS, outbound.Dial)
		defer node.Close()
		c.nodes = append(c.nodes, node)
	}
	c.findHung(ctx)
	return f(c)
}

// findHung sets c.hung for each node in the "host" option that responds much later than another one
// (see target.Step.VisitAll). Such nodes are treated as down.
func (c *call) findHung(ctx context.Context) {
	c.hung = make([]bool, len(c.nodes))
	if len(c.nodes) < 2 {
		return
	}
	probe := func(ctx context.Context, i int, enough func()) error {
		_, err := c.nodes[i].Send(ctx, http.MethodHead, "/", nil, nil) // any status will do
		if err == nil {
			enough()
		}
		return err
	}
	errs := c.VisitAll(ctx, slices.Concat(c.hosts, c.verifyAt), len(c.nodes), target.Patience, probe)
	for i, err := range errs[:len(c.hosts)] {
		c.hung[i] = errors.Is(err, target.ErrDown)
	}
}

// withAdmin runs f as the administrator on the first node that responds. One node is enough,
// because all nodes of a RabbitMQ cluster share their users.
func (m rotator) withAdmin(ctx context.Context, name string, a target.Attempt, f func(*call) error) error {
	return m.call(ctx, name, a, func(c *call) error {
		admin := target.AdminLogin(a.Admin)
		if !admin.IsSet() {
			return c.Permanent(
				"set option admin to a secret with the fields username and password, of a user with the tag administrator")
		}
		try := func(ctx context.Context, i int) (bool, error) {
			if c.hung[i] {
				return false, c.Transient(target.ErrDown, "%s does not respond in time", c.nodes[i].Base.Host)
			}
			at := *c // the calls can overlap
			at.node = c.nodes[i]
			_, err := at.adminRequest(ctx, http.MethodGet, "/api/users/NAME", admin.Username, nil)
			return err == nil, err
		}
		first, errs := c.FindFirst(ctx, slices.Concat(c.hosts, c.verifyAt), target.Patience, try)
		if first >= 0 {
			c.node = c.nodes[first]
			return f(c)
		}
		for _, err := range slices.Backward(errs) {
			if !errors.Is(err, target.ErrDown) {
				return err
			}
		}
		return errs[0]
	})
}

// forEachServer runs f once for each RabbitMQ node, and stops at the first error. It ignores errors
// from nodes that are allowed to be down (see canSkip), but f must succeed at least once.
func (c *call) forEachServer(ctx context.Context, f func() error) (err error) {
	done := false
	for i, node := range c.nodes {
		if c.hung[i] {
			continue
		}
		c.node = node
		if err = f(); err != nil && !c.canSkip(ctx, i) {
			return err
		}
		done = done || err == nil
	}
	if done {
		return nil
	}
	return err
}

// canSkip reports whether node i is listed in the "host" option and is down. Skipping the node is
// safe, because a restarted node copies all users from the rest of the RabbitMQ cluster.
func (c *call) canSkip(ctx context.Context, i int) bool {
	if i >= len(c.hosts) {
		return false
	}
	conn, err := outbound.Dial(ctx, outbound.HTTPS.IfTLS(c.hosts[i].TLS), c.hosts[i].String())
	if err == nil {
		_ = conn.Close() // nothing was sent, so a close error is harmless
	}
	return err != nil && ctx.Err() == nil && !target.IsBlocked(err)
}

func (m rotator) Stage(ctx context.Context, a target.Attempt) (next target.Value, err error) {
	err = m.withAdmin(ctx, "stage", a, func(c *call) error {
		next, err = c.prepare(ctx)
		return err
	})
	return next, err
}

// prepare generates the next credentials. It fails if the next account cannot access every virtual
// host that the current account can.
func (c *call) prepare(ctx context.Context) (target.Value, error) {
	if err := c.CheckNotAdmin(); err != nil {
		return nil, err
	}
	if err := c.VerifyOld(ctx); err != nil {
		return nil, err
	}
	next, err := c.NextValue()
	if err != nil {
		return nil, err
	}
	name := c.LoginOf(next).Username
	has, err := c.settings(ctx, "/api/users/NAME/permissions", name, "", "/vhost")
	if err != nil || c.Old.Username == "" {
		return next, err
	}
	needs, err := c.settings(ctx, "/api/users/NAME/permissions", c.Old.Username, "", "/vhost")
	if slices.ContainsFunc(needs, func(vhost string) bool {
		_, found := slices.BinarySearch(has, vhost) // the server chooses the length of both lists
		return !found
	}) {
		return nil, c.Permanent("%s has no permissions in a virtual host that the current user may enter: add them with `rabbitmqctl set_permissions`", name)
	}
	return next, err
}

func (m rotator) Apply(ctx context.Context, a target.Attempt) error {
	return m.withAdmin(ctx, "apply", a, func(c *call) error { return c.Apply(ctx) })
}

func (m rotator) Verify(ctx context.Context, a target.Attempt) error {
	return m.call(ctx, "verify", a, func(c *call) error {
		return target.PermanentIfRejected(c.forEachServer(ctx, func() error { return c.VerifyLogin(ctx, a.New) }))
	})
}

func (m rotator) Retire(ctx context.Context, a target.Attempt) error {
	return m.call(ctx, "retire", a, func(c *call) error {
		return c.forEachServer(ctx, func() error { return c.Retire(ctx) })
	})
}

func (m rotator) Fence(ctx context.Context, a target.Attempt) error {
	return m.withAdmin(ctx, "fence", a, func(c *call) error { return c.Fence(ctx) })
}

func (m rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	err := m.withAdmin(ctx, "dry-run", a, func(c *call) error {
		if _, err := c.prepare(ctx); err != nil {
			return err
		}
		if err := c.compare(ctx, &r); err != nil {
			return err
		}
		for i, node := range c.nodes {
			if c.node = node; c.hung[i] || c.canSkip(ctx, i) {
				r.Add(target.Warning, "%s takes no connections, so a rotation would skip it", node.Base.Host)
			} else if a.Old != nil {
				r.Check(c.VerifyLogin(ctx, a.Old), "%s accepts the current password", c.node.Base.Host)
			}
		}
		r.Add(target.Unchecked,
			"logins over AMQP, and loopback_users for the other account: passwords are verified at the management API")
		return nil
	})
	r.Check(err, "both accounts exist, and the administrator may change them")
	return r
}

// compare adds the differences between the two alternating users to the report.
func (c *call) compare(ctx context.Context, r *target.Report) error {
	for _, part := range []struct{ name, path, list, command string }{
		{"tags", "/api/users/NAME", "/tags", "list_users"},
		{"permissions", "/api/users/NAME/permissions", "", "list_user_permissions"},
		{"topic permissions", "/api/users/NAME/topic-permissions", "", "list_user_topic_permissions"},
		{"limits", "/api/user-limits/NAME", "", "list_user_limits"},
	} {
		var both [2][]string
		for i, name := range c.Accounts {
			var err error
			if both[i], err = c.settings(ctx, part.path, name, part.list, ""); err != nil {
				return err
			}
		}
		if slices.Equal(both[0], both[1]) {
			r.Add(target.Passed, "%s and %s have the same %s", c.Accounts[0], c.Accounts[1], part.name)
		} else {
			r.Add(target.Warning, "%s and %s differ in their %s: compare them with `rabbitmqctl %s`", c.Accounts[0],
				c.Accounts[1], part.name, part.command)
		}
	}
	return nil
}

// settings fetches a list of a user's settings, such as permissions, and returns the items as
// sorted JSON strings without the "user" field. `list` is a JSON pointer to the list in the
// response. `part` is a JSON pointer to the value to keep from each item.
func (c *call) settings(ctx context.Context, path, username, list, part string) ([]string, error) {
	body, err := c.adminRequest(ctx, http.MethodGet, path, username, nil)
	items, _ := jsonapi.At(body, list).([]any)
	var all []string
	for _, item := range items {
		if object, ok := item.(map[string]any); ok {
			delete(object, "user")
		}
		text, _ := json.Marshal(jsonapi.At(item, part)) // a value decoded from JSON always encodes
		all = append(all, string(text))
	}
	slices.Sort(all)
	return all, err
}

// adminRequest sends a request as the administrator. The user's name replaces NAME in the path.
func (c *call) adminRequest(ctx context.Context, method, path, username string, body any) (any, error) {
	response, err := c.send(ctx, target.AdminLogin(c.Attempt.Admin), method,
		strings.Replace(path, "NAME", url.PathEscape(username), 1), body)
	switch {
	case err != nil:
		return nil, err
	case response.Matches(responseNoTag, "401 /reason=Not administrator user"):
		return nil, c.Permanent(
			"the administrator needs the tag administrator: add it with `rabbitmqctl set_user_tags`")
	case response.Status == http.StatusNotFound:
		return nil, c.Permanent("%s knows no user %s: create it with `rabbitmqctl add_user`",
			c.node.Base.Host, username)
	case response.Status/100 != 2:
		return nil, c.node.StatusError(method+" "+path, response.Status)
	}
	return response.Body, nil
}

func (c *call) send(ctx context.Context, as target.Login, method, path string, body any) (jsonapi.Response, error) {
	headers := map[string]string{"Authorization": jsonapi.BasicAuth(as.Username, string(as.Password.Reveal()))}
	response, err := c.node.Send(ctx, method, path, headers, body)
	if response.Matches(responseLoopback) {
		return response,
			c.Permanent("%s lets %s in from its own host only: remove the user from loopback_users in rabbitmq.conf",
				c.node.Base.Host, as.Username)
	}
	return response, err
}

// Patterns of the 401 responses that RabbitMQ sends when the password is correct but the user is
// denied access for another reason.
const (
	responseNoTag    = "401 /reason=Not management user"
	responseLoopback = "401 /reason=User can only log in via localhost"
)

func (c *call) VerifyLogin(ctx context.Context, v target.Value) error {
	user := c.LoginOf(v)
	if !user.IsSet() {
		return c.Permanent("the secret needs the fields %s and %s", c.Fields.UsernameField, c.Fields.PasswordField)
	}
	response, err := c.send(ctx, user, http.MethodGet, "/api/whoami", nil)
	switch {
	case response.Matches(responseLoopback) && c.Name == "fence":
		return nil // the password works from localhost, so the rollback must treat it as valid and revoke it
	case err != nil, response.Matches("200 /name="+user.Username, responseNoTag):
		return err
	case response.Matches("401 /reason=Login failed", "401 /reason=Not_Authorized"): // the reason text depends on the RabbitMQ version
		return c.Transient(target.ErrRejected, "%s rejects the password of %s", c.node.Base.Host, user.Username)
	}
	return c.Transient(nil, "the response of %s, with status %d, does not say whether the password is valid",
		c.node.Base.Host, response.Status)
}

// Grant sets the user's password. It sends only the hash, in RabbitMQ's format: four bytes of salt,
// then the SHA-256 of salt and password (https://www.rabbitmq.com/docs/passwords).
func (c *call) Grant(ctx context.Context, v target.Value) error {
	salt := make([]byte, 4)
	rand.Read(salt)
	hash := sha256.New()
	hash.Write(salt)
	hash.Write(c.LoginOf(v).Password.Reveal())
	return c.setHash(ctx, c.LoginOf(v).Username, base64.StdEncoding.EncodeToString(hash.Sum(salt)))
}

// Revoke sets an empty hash, which matches no password.
func (c *call) Revoke(ctx context.Context, v target.Value) error {
	return c.setHash(ctx, c.LoginOf(v).Username, "")
}

// setHash sets a user's password hash with a PUT request. It first reads the user, for two reasons:
// the PUT must repeat the user's tags or they are cleared, and a PUT for a missing user would
// create that user without permissions.
func (c *call) setHash(ctx context.Context, username, hash string) error {
	user, err := c.adminRequest(ctx, http.MethodGet, "/api/users/NAME", username, nil)
	if err != nil {
		return err
	}
	_, err = c.adminRequest(ctx, http.MethodPut, "/api/users/NAME", username, map[string]any{
		"password_hash": hash, "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": jsonapi.At(user, "/tags"),
	})
	return err
}
