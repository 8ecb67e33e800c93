package target

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

// s3Target rotates the access keys of an IAM user, who has two of them. The server makes the key, so it is valid from Stage on. Retire sets the
// old key inactive, which a person can take back. The next Stage deletes it.
//
// Every change names one key by its id, and no call makes a key active. So a late call undoes nothing.
type s3Target struct{ webhook webhook }

// NewS3 makes the target of kind "s3". It sends no requests to addresses that a webhook may not reach.
func NewS3(w Webhook) Target { return s3Target{webhook{guard{w.Allow, w.Cluster}}} }

var s3Fields = fields{"access_key_id", "secret_access_key"}

// s3Previous is the field of a value with the id of the key that the value has replaced.
const s3Previous = "previous_access_key_id"

// s3Spread is how long a new key may take to reach all endpoints.
const s3Spread = time.Minute

// s3Call is one call.
type s3Call struct {
	step
	iam               *url.URL
	endpoints         []*url.URL
	region, iamRegion string
	user              string // empty: the caller
	deleteLost        bool
	transport         *http.Transport

	a        Attempt
	old, new login
	caller   login // signs the calls of IAM
	self     bool  // there is no administrator
}

func (t s3Target) read(config map[string]string) (*s3Call, error) {
	o := read(config)
	scheme := "https"
	if o.choice("tls", "verify-full", "disable") == "disable" {
		scheme = "http"
	}
	origin := func(name, text string) *url.URL {
		u, err := url.Parse(strings.TrimSuffix(text, "/") + "/")
		if err != nil || u.Hostname() == "" || u.String() != scheme+"://"+u.Host+"/" {
			o.fail("option %s needs the form https://host:port, or with tls=disable http://host:port", name)
		}
		return u
	}
	c := &s3Call{
		iam: origin("iam", o.text("iam", "")), region: o.text("region", "us-east-1"), iamRegion: o.text("iam_region", "us-east-1"),
		user: o.text("username", ""), deleteLost: o.choice("lost_key", "keep", "delete") == "delete",
		transport: t.webhook.transport(hookOptions{roots: o.authority(o.text("ca", "")), hostname: o.text("server_name", "")}),
	}
	for text := range strings.SplitSeq(o.text("endpoint", ""), ",") {
		c.endpoints = append(c.endpoints, origin("endpoint", text))
	}
	if config[OptionAdmin] != "" && c.user == "" {
		o.fail("with option admin, option username has to name the IAM user whose keys are rotated")
	}
	return c, o.done()
}

func (t s3Target) Check(config map[string]string) error {
	_, err := t.read(config)
	return err
}

func (t s3Target) begin(a Attempt, name string) (*s3Call, error) {
	c, err := t.read(a.Config)
	c.step, c.a, c.old, c.new, c.caller = step{"s3", name}, a, s3Fields.of(a.Old), s3Fields.of(a.New), s3Fields.of(a.Admin)
	if err != nil {
		return nil, c.permanent("%v", err)
	}
	if c.self = a.Admin == nil || a.Config[OptionAdmin] == a.Vault+"/"+a.Path; c.self {
		c.caller = c.old
	}
	return c, nil
}

// ready checks an endpoint before anything is changed.
func (c *s3Call) ready(ctx context.Context, endpoint *url.URL) error {
	if err := c.checksKeys(ctx, endpoint); err != nil || c.a.Old == nil || c.a.Reset && !c.self {
		return err
	}
	err := c.proveAt(ctx, endpoint, c.old)
	if refused(err) {
		return final(c.passing(ErrRefused, "%s refuses the current key: store a valid one with `hizo secret put`, or set option admin and use "+
			"`hizo rotation run --reset`", endpoint.Host))
	}
	return err
}

// plan returns the keys that Stage deletes before it makes one, and the server's time. It fails if that would leave no room.
func (c *s3Call) plan(ctx context.Context) (spent []string, now time.Time, err error) {
	list, err := c.list(ctx)
	switch {
	case err != nil:
		return nil, now, err
	case !c.self && list.key(c.caller.username).ID != "":
		return nil, now, c.permanent("the user %s is the administrator's own account: rotate the administrator's secret itself, without option admin", c.user)
	case c.a.Old != nil && !c.a.Reset && list.key(c.old.username).ID == "":
		return nil, now, c.permanent("the current key does not belong to this user at %s: check the options username and iam", c.iam.Host)
	}
	tag, err := c.readTag(ctx)
	if unlessTagless(err) != nil {
		return nil, now, err
	}
	if c.name == "stage" && tag.attempt > c.attempt() {
		tag = s3Tag{} // this call is late, and the key of the later attempt may be in use
	}
	var other accessKey
	for _, k := range list.Keys {
		switch {
		case k.ID == c.old.username:
		case k.ID == string(c.a.Old[s3Previous].Reveal()) && k.Status == "Inactive", tag.made(k), c.deleteLost && tag.asked(k):
			spent = append(spent, k.ID)
		default:
			other = k
		}
	}
	switch {
	case len(list.Keys)-len(spent) < 2:
		return spent, list.date, nil
	case tag.asked(other):
		return nil, now, c.permanent("the user has two keys already. %s was made just when an answer of CreateAccessKey was lost, so probably nobody has it: "+
			"delete it, or set option lost_key=delete", shownWord(other.ID))
	}
	return nil, now, c.permanent("the user has two keys already, and somebody else may use %s: Hizo leaves it alone, its owner has to delete it", shownWord(other.ID))
}

func (t s3Target) Stage(ctx context.Context, a Attempt) (Value, error) {
	c, err := t.begin(a, "stage")
	if err != nil {
		return nil, err
	}
	for _, endpoint := range c.endpoints {
		if err := c.ready(ctx, endpoint); err != nil {
			return nil, err
		}
	}
	spent, now, err := c.plan(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range spent {
		if err := c.delete(ctx, id); err != nil {
			return nil, err
		}
	}
	key, err := c.create(ctx, now)
	if err != nil {
		return nil, err
	}
	defer clear(key.Secret)
	v := Value{}
	for name, b := range a.Old {
		v[name] = b.Clone()
	}
	v[s3Fields.username], v[s3Fields.password] = secret.Copy([]byte(key.ID)), secret.Copy(key.Secret)
	if c.old.given() {
		v[s3Previous] = secret.Copy([]byte(c.old.username))
	}
	return v, nil
}

// create asks for a key, and writes the tag before and after. The second write may fail, because the answer matters more than the tag.
func (c *s3Call) create(ctx context.Context, now time.Time) (accessKey, error) {
	if err := c.writeTag(ctx, "asked", strconv.FormatInt(now.Unix(), 10)); err != nil {
		return accessKey{}, err
	}
	answer, err := c.ask(ctx, "CreateAccessKey")
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	switch {
	case answer.status/100 == 4:
		_ = c.writeTag(ctx, "done", "-")
	case err != nil:
	case answer.Made.ID == "" || len(answer.Made.Secret) == 0:
		err = c.permanent("%s answers CreateAccessKey without a key: check option iam", c.iam.Host)
	default:
		_ = c.writeTag(ctx, "made", answer.Made.ID)
	}
	return answer.Made, err
}

// Apply takes the key out of the tag. Jobs will get the key, so no Stage may delete it as lost, not even in a cluster restored from a backup.
func (t s3Target) Apply(ctx context.Context, a Attempt) error {
	c, err := t.begin(a, "apply")
	if err != nil {
		return err
	}
	if _, err := c.list(ctx); err != nil {
		if c.self {
			return final(err)
		}
		return err
	}
	if tag, err := c.readTag(ctx); err != nil || tag.attempt > c.attempt() {
		return unlessTagless(err)
	}
	return c.writeTag(ctx, "done", "-")
}

func (t s3Target) Verify(ctx context.Context, a Attempt) error {
	c, err := t.begin(a, "verify")
	if err != nil {
		return err
	}
	refusal := c.prove(ctx, c.new)
	if !refused(refusal) {
		return refusal
	}
	list, err := c.list(ctx)
	if err != nil && !errors.Is(final(err), ErrPermanent) {
		return err
	}
	if k := list.key(c.new.username); k.Status == "Active" && k.ID != c.old.username && list.date.Sub(k.Created) < s3Spread {
		return refusal
	}
	return final(refusal)
}

func (t s3Target) Retire(ctx context.Context, a Attempt) error {
	c, err := t.begin(a, "retire")
	if err != nil || !c.old.given() {
		return err
	}
	if c.self {
		c.caller = c.new
	}
	if err := c.prove(ctx, c.new); err != nil {
		return err
	}
	list, err := c.list(ctx)
	if err != nil {
		return err
	}
	if list.key(c.old.username).ID != "" {
		if _, err := c.ask(ctx, "UpdateAccessKey", "AccessKeyId", c.old.username, "Status", "Inactive"); err != nil {
			return err
		}
	}
	for _, endpoint := range c.endpoints {
		if err := c.proveAt(ctx, endpoint, c.old); err == nil {
			return c.passing(nil, "%s still accepts the old key", endpoint.Host)
		} else if !refused(err) {
			return err
		}
	}
	return nil
}

// Fence deletes the new key, unless the old one has ended: then nobody could log in.
func (t s3Target) Fence(ctx context.Context, a Attempt) error {
	c, err := t.begin(a, "fence")
	if err != nil || !c.new.given() {
		return err
	}
	list, err := c.list(ctx)
	switch {
	case c.self && refused(err):
		return nil
	case err != nil, c.old.given() && list.key(c.old.username).Status != "Active":
		return err
	}
	return c.delete(ctx, c.new.username)
}

func (t s3Target) Rehearse(ctx context.Context, a Attempt) (r Rehearsal) {
	c, err := t.begin(a, "rehearse")
	if !r.check(err, "the options are valid") {
		return r
	}
	for _, endpoint := range c.endpoints {
		r.check(c.ready(ctx, endpoint), "%s checks keys, and does not refuse the current one", endpoint.Host)
	}
	if _, _, err := c.plan(ctx); !r.check(err, "%s lists the user's keys, and there is room for a new one", c.iam.Host) {
		return r
	}
	if _, err := c.readTag(ctx); err != nil {
		r.add(Warning, "the user's tags can't be read (iam:ListUserTags): if the leader fails just after it has made a key, a person has to delete that key")
	}
	r.add(Unchecked, "the rights iam:CreateAccessKey, iam:UpdateAccessKey, iam:DeleteAccessKey and iam:TagUser")
	return r
}
