// Package s3 rotates the access keys of an IAM user. A user can have two keys at a time. The Stage
// step creates the new key, which is valid immediately. The Retire step only deactivates the old
// key, so an operator can reactivate it. The next rotation deletes the old key.
//
// Delayed calls are harmless, because every change addresses one key by its ID, and no call
// activates a key.
package s3

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// rotator implements target.Target.
type rotator struct{ guard target.Guard }

// New returns the target of kind "s3". It connects only to addresses that guard allows.
func New(guard target.Guard) target.Target { return rotator{guard} }

var keyFields = target.Fields{UsernameField: "access_key_id", PasswordField: "secret_access_key"}

// previousKeyField is the field of the secret that holds the ID of the previous access key.
const previousKeyField = "previous_access_key_id"

// propagationDelay is how long a new key may take to reach all endpoints.
const propagationDelay = time.Minute

// call is the state of one rotation step.
type call struct {
	target.Step
	iam               *url.URL
	endpoints         []*url.URL
	region, iamRegion string
	user              string // IAM user whose keys are rotated; empty means the user who signs the IAM calls
	deleteLost        bool
	transport         *outbound.Transport

	a        target.Attempt
	old, new target.Login
	caller   target.Login // access key that signs the IAM calls
	self     bool         // the account rotates its own credentials, without an administrator
}

func (t rotator) read(config map[string]string) (*call, error) {
	o := target.ReadOptions(config)
	scheme := "https"
	if o.Choice("tls", "verify-full", "disable") == "disable" {
		scheme = "http"
	}
	origin := func(name, text string) *url.URL {
		u, err := url.Parse(strings.TrimSuffix(text, "/") + "/")
		if err != nil || u.Hostname() == "" || u.String() != scheme+"://"+u.Host+"/" {
			o.Fail("option %s needs the form https://host:port, or with tls=disable http://host:port", name)
		}
		return u
	}
	c := &call{
		iam: origin("iam", o.Text("iam", "")), region: o.Text("region", "us-east-1"), iamRegion: o.Text("iam_region",
			"us-east-1"),
		user: o.Text("username", ""), deleteLost: o.Choice("lost_key", "keep", "delete") == "delete",
		transport: t.guard.Transport(o.RootCAs(o.Text("ca", "")), o.Text("server_name", "")),
	}
	endpoints := o.List("endpoint")
	if endpoints == nil {
		endpoints = []string{""} // origin reports it
	}
	for _, text := range endpoints {
		c.endpoints = append(c.endpoints, origin("endpoint", text))
	}
	if config[target.OptionAdmin] != "" && c.user == "" {
		o.Fail("with option admin, option username has to name the IAM user whose keys are rotated")
	}
	return c, o.Err()
}

func (t rotator) Check(config map[string]string) error {
	_, err := t.read(config)
	return err
}

// Destinations implements target.Destinations.
func (t rotator) Destinations(config map[string]string) []string {
	c, _ := t.read(config) // Check reports invalid options
	return target.URLHostPorts(append(c.endpoints, c.iam)...)
}

func (t rotator) begin(a target.Attempt, name string) (*call, error) {
	c, err := t.read(a.Config)
	c.Step, c.a, c.old, c.new, c.caller = target.Step{Kind: "s3", Name: name}, a, keyFields.LoginOf(a.Old),
		keyFields.LoginOf(a.New), keyFields.LoginOf(a.Admin)
	if err != nil {
		return nil, c.Permanent("%v", err)
	}
	if c.self = a.Admin == nil || a.IsOwnAdmin(); c.self {
		c.caller = c.old
	}
	return c, nil
}

// checkEndpoint checks that an S3 endpoint rejects an unknown key and accepts the current one. It
// runs before anything is changed.
func (c *call) checkEndpoint(ctx context.Context, endpoint *url.URL) error {
	if err := c.checkRejectsUnknownKey(ctx, endpoint); err != nil || c.a.Old == nil || c.a.Reset && !c.self {
		return err
	}
	err := c.verifyKeyAt(ctx, endpoint, c.old)
	if target.IsRejected(err) {
		return target.PermanentIfRejected(c.Transient(target.ErrRejected,
			"%s rejects the current key: store a valid one with `hizo secret put`, or set option admin and use "+
				"`hizo rotation run --reset`", endpoint.Host))
	}
	return err
}

// plan returns the keys that Stage must delete before it creates a new key, and the server's time.
// IAM allows only two keys per user, so plan fails if two keys would remain after the deletions.
func (c *call) plan(ctx context.Context) (obsolete []string, now time.Time, err error) {
	list, err := c.list(ctx)
	switch {
	case err != nil:
		return nil, now, err
	case !c.self && list.key(c.caller.Username).ID != "":
		return nil, now,
			c.Permanent("the user %s is the administrator's own account: rotate the administrator's secret itself, without option admin", c.user)
	case c.a.Old != nil && !c.a.Reset && len(list.Keys) == 0:
		return nil, now, c.Permanent("%s lists no keys for this user: check option username; IAM does not manage users "+
			"from a configuration file, such as -s3.config of SeaweedFS, so create the user with IAM", c.iam.Host)
	case c.a.Old != nil && !c.a.Reset && list.key(c.old.Username).ID == "":
		return nil, now, c.Permanent(
			"the current key does not belong to this user at %s: check the options username and iam", c.iam.Host)
	}
	tag, err := c.readTag(ctx)
	if ignoreUnsupportedTags(err) != nil {
		return nil, now, err
	}
	if c.Name == "stage" && tag.attempt > c.attempt() {
		// The IAM user's progress tag (see tagName) was written by a later rotation. Ignore the
		// tag, so that the key it names is not deleted: that key may be in use.
		tag = progressTag{}
	}
	var other accessKey
	for _, k := range list.Keys {
		switch {
		case k.ID == c.old.Username:
		case k.ID == string(c.a.Old[previousKeyField].Reveal()) && k.Status == "Inactive", tag.createdKey(k),
			c.deleteLost && tag.probablyCreatedKey(k):
			obsolete = append(obsolete, k.ID)
		default:
			other = k
		}
	}
	switch {
	case len(list.Keys)-len(obsolete) < 2:
		return obsolete, list.date, nil
	case tag.probablyCreatedKey(other):
		return nil, now,
			c.Permanent("the user has two keys already. %s was created just when a response to CreateAccessKey was lost, so it is probably unused: "+
				"delete it, or set option lost_key=delete", sanitizeWord(other.ID))
	}
	return nil, now,
		c.Permanent("the user has two keys already, and %s may be in use elsewhere: Hizo leaves it alone, its owner has to delete it", sanitizeWord(other.ID))
}

func (t rotator) Stage(ctx context.Context, a target.Attempt) (target.Value, error) {
	c, err := t.begin(a, "stage")
	if err != nil {
		return nil, err
	}
	for _, endpoint := range c.endpoints {
		if err := c.checkEndpoint(ctx, endpoint); err != nil {
			return nil, err
		}
	}
	obsolete, now, err := c.plan(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range obsolete {
		if err := c.delete(ctx, id); err != nil {
			return nil, err
		}
	}
	key, err := c.create(ctx, now)
	if err != nil {
		return nil, err
	}
	defer clear(key.Secret)
	v := target.Value{}
	for name, b := range a.Old {
		v[name] = b.Clone()
	}
	v[keyFields.UsernameField], v[keyFields.PasswordField] = secret.Copy([]byte(key.ID)), secret.Copy(key.Secret)
	if c.old.IsSet() {
		v[previousKeyField] = secret.Copy([]byte(c.old.Username))
	}
	return v, nil
}

// create creates an access key. Before and after the request, it records its progress in a tag on
// the IAM user (see tagName). If the second tag update fails, create ignores the error, because
// returning it would lose the new key.
func (c *call) create(ctx context.Context, now time.Time) (accessKey, error) {
	if err := c.writeTag(ctx, "asked", strconv.FormatInt(now.Unix(), 10)); err != nil {
		return accessKey{}, err
	}
	response, err := c.callIAM(ctx, "CreateAccessKey")
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	switch {
	case response.status/100 == 4:
		_ = c.writeTag(ctx, "done", "-")
	case err != nil:
	case response.Made.ID == "" || len(response.Made.Secret) == 0:
		err = c.Permanent("%s responded to CreateAccessKey without a key: check option iam", c.iam.Host)
	default:
		_ = c.writeTag(ctx, "made", response.Made.ID)
	}
	return response.Made, err
}

// Apply removes the new key's ID from the IAM user's progress tag (see tagName). The key itself is
// already valid. The removal matters because a later Stage treats a key that the tag names as
// abandoned, and may delete it even if jobs use it. That could happen after Hizo is restored from
// an older backup.
func (t rotator) Apply(ctx context.Context, a target.Attempt) error {
	c, err := t.begin(a, "apply")
	if err != nil {
		return err
	}
	if _, err := c.list(ctx); err != nil {
		if c.self {
			return target.PermanentIfRejected(err)
		}
		return err
	}
	if tag, err := c.readTag(ctx); err != nil || tag.attempt > c.attempt() {
		return ignoreUnsupportedTags(err)
	}
	return c.writeTag(ctx, "done", "-")
}

func (t rotator) Verify(ctx context.Context, a target.Attempt) error {
	c, err := t.begin(a, "verify")
	if err != nil {
		return err
	}
	rejection := c.verifyKey(ctx, c.new)
	if !target.IsRejected(rejection) {
		return rejection
	}
	list, err := c.list(ctx)
	if err != nil && !errors.Is(target.PermanentIfRejected(err), target.ErrPermanent) {
		return err
	}
	if k := list.key(c.new.Username); k.Status == "Active" && k.ID != c.old.Username &&
		list.date.Sub(k.Created) < propagationDelay {
		return rejection
	}
	return target.PermanentIfRejected(rejection)
}

func (t rotator) Retire(ctx context.Context, a target.Attempt) error {
	c, err := t.begin(a, "retire")
	if err != nil || !c.old.IsSet() {
		return err
	}
	if c.self {
		c.caller = c.new
	}
	if err := c.verifyKey(ctx, c.new); err != nil {
		return err
	}
	list, err := c.list(ctx)
	if err != nil {
		return err
	}
	if list.key(c.old.Username).ID != "" {
		if _, err := c.callIAM(ctx, "UpdateAccessKey", "AccessKeyId", c.old.Username, "Status",
			"Inactive"); err != nil {
			return err
		}
	}
	for _, endpoint := range c.endpoints {
		if err := c.verifyKeyAt(ctx, endpoint, c.old); err == nil {
			return c.Transient(nil, "%s still accepts the old key", endpoint.Host)
		} else if !target.IsRejected(err) {
			return err
		}
	}
	return nil
}

// Fence deletes the new key. It keeps the new key if the old one is no longer active, to avoid
// locking the user out.
func (t rotator) Fence(ctx context.Context, a target.Attempt) error {
	c, err := t.begin(a, "fence")
	if err != nil || !c.new.IsSet() {
		return err
	}
	list, err := c.list(ctx)
	switch {
	case c.self && target.IsRejected(err):
		return nil
	case err != nil, c.old.IsSet() && list.key(c.old.Username).Status != "Active":
		return err
	}
	return c.delete(ctx, c.new.Username)
}

func (t rotator) DryRun(ctx context.Context, a target.Attempt) (r target.Report) {
	c, err := t.begin(a, "dry-run")
	if !r.Check(err, "the options are valid") {
		return r
	}
	for _, endpoint := range c.endpoints {
		r.Check(c.checkEndpoint(ctx, endpoint), "%s checks keys, and does not reject the current one", endpoint.Host)
	}
	if _, _, err := c.plan(ctx); !r.Check(err, "%s lists the user's keys, and there is room for a new one",
		c.iam.Host) {
		return r
	}
	if _, err := c.readTag(ctx); err != nil {
		r.Add(target.Warning,
			"the user's tags can't be read (iam:ListUserTags): if the leader fails just after it has created a key, an operator has to delete that key")
	}
	r.Add(target.Unchecked,
		"the permissions iam:CreateAccessKey, iam:UpdateAccessKey, iam:DeleteAccessKey and iam:TagUser")
	return r
}
