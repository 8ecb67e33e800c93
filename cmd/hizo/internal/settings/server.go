package settings

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/proxy"
	"github.com/hizo/hizo/cluster/schedule"
	"github.com/hizo/hizo/crypto/lazyregexp"
)

func (c checker) checkOptions(options map[string]string) {
	for option, value := range options {
		c.require(!slices.Contains([]string{"password", "secret", "token", "private_key"}, option),
			"options are stored unencrypted: put this into a secret", "options", option)
		c.require(value != "", "this option is empty: give it a value, or remove it", "options", option)
	}
}

// Rotation is the schedule and target of a secret's rotation.
type Rotation struct {
	Every    Duration          `yaml:"every" default:"0s" help:"Interval between rotations."`
	Cron     string            `yaml:"cron" help:"Schedule in crontab(5) format."`
	TZ       string            `yaml:"tz" help:"Time zone of cron and window (default: UTC)."`
	Window   string            `yaml:"window" help:"Time window in which rotations can start."`
	Target   string            `yaml:"target" required:"" enum:"generated,postgresql,mariadb,mysql,redis,ldap,s3,rabbitmq,http-key,webhook,command" help:"Kind of server."`
	Options  map[string]string `yaml:"options" file:"" help:"Options of the target. They are stored unencrypted."`
	Grace    Duration          `yaml:"grace" default:"10m" help:"Minimum time that the old value stays valid."`
	Wait     bool              `yaml:"wait-for-consumers" help:"Keep the old value until all consumers use the new one."`
	Deadline Duration          `yaml:"deadline" default:"24h" help:"Maximum time to wait for consumers."`
	Revoke   bool              `yaml:"revoke-issued" help:"Revoke the leases and tokens that depend on the old value."`
	Paused   bool              `yaml:"paused" help:"Pause the schedule. Removing this key does not resume it."`
}

func (r *Rotation) check(c checker) {
	c.checkOptions(r.Options)
	c.refer(id{"secrets", c.name})
	c.referInVault(id{"secrets", r.Options["admin"]}, "options", "admin")
	c.require((r.Every == "") != (r.Cron == ""), "a rotation needs one schedule: set either every or cron")
	// Each part of the schedule is checked by itself, because the errors of schedule.Parse quote the input.
	valid := func(spec schedule.Spec) bool { return errorOf(schedule.Parse(spec)) == nil }
	c.require(r.Every == "" || valid(schedule.Spec{Every: time.Duration(r.Every.seconds()) * time.Second}),
		"expected "+schedule.MinEvery.String()+" to "+string(duration(int64(schedule.MaxEvery.Seconds()))), "every")
	c.require(r.Cron == "" || valid(schedule.Spec{Cron: r.Cron}), `expected a schedule such as "0 3 * * *"`, "cron")
	c.require(valid(schedule.Spec{Cron: "0 3 * * *", Zone: r.TZ}) || errorOf(time.LoadLocation("Europe/Berlin")) != nil,
		"expected a zone such as Europe/Berlin", "tz") // unless this machine knows no zones
	c.require(valid(schedule.Spec{Every: time.Hour, Window: r.Window}),
		`expected a time window such as "Mon-Fri 02:00-05:00"`, "window")
	c.require(r.Wait || r.Deadline == "", "a deadline needs wait-for-consumers: add that key", "deadline")
	if r.Wait {
		r.Deadline = duration(max(cmp.Or(r.Deadline.seconds(), day), cmp.Or(r.Grace, "10m").seconds()))
	}
}

// checkTargets reports the targets and options of changed rotations that the cluster does not support.
func (p *Plan) checkTargets(ctx context.Context) error {
	if len(p.written["rotations"]) == 0 {
		return nil
	}
	described, err := p.cl.Rotations().DescribeTargets(ctx, &hizov1.DescribeTargetsRequest{})
	options := map[string][]string{}
	for _, target := range described.GetTargets() {
		options[target.GetKind()] = []string{}
		for _, option := range target.GetOptions() {
			options[target.GetKind()] = append(options[target.GetKind()], option.GetName())
		}
	}
	for _, n := range p.written["rotations"] {
		c, r := checker{p.files, id{"rotations", n}}, p.next.Rotations[n]
		known := options[r.Target]
		c.require(known != nil, "the cluster lacks this target: "+suggest(r.Target, keys(options), ""), "target")
		for _, option := range without(keys(r.Options), known) {
			c.require(known == nil, "unknown option: "+suggest(option, known, ""), "options", option)
		}
	}
	return err
}

func (s *state) readRotations(ctx context.Context, vault string) error {
	list, err := s.cl.Rotations().List(ctx, &hizov1.ListRotationsRequest{Vault: vault})
	for _, in := range list.GetRotations() {
		r := &Rotation{
			Every: duration(in.GetEverySeconds()), Cron: in.GetCron(), TZ: in.GetZone(), Window: in.GetWindow(),
			Target: in.GetTarget(), Options: in.GetOptions(), Grace: duration(in.GetGraceSeconds()),
			Wait: in.GetWaitForConsumers(), Revoke: in.GetRevokeIssued(), Paused: in.GetPaused(),
		}
		if r.Wait {
			r.Deadline = duration(in.GetDeadlineSeconds())
		}
		s.Rotations[vault+"/"+in.GetPath()], s.oneValue[vault+"/"+in.GetPath()] = r, in.GetOneValue()
	}
	return err
}

// complete fills in what the cluster chose when it stored old, so that an unchanged rotation equals it.
func (r *Rotation) complete(old *Rotation, oneValue bool) {
	if o := r.Options; r.Target == "postgresql" && o != nil && o["mode"] == "" {
		if o["roles"] == "" {
			o["mode"], o["roles"] = old.Options["mode"], old.Options["roles"]
		} else if o["admin"] != "" {
			o["mode"] = "alternating"
		}
		maps.DeleteFunc(o, func(_, value string) bool { return value == "" })
	}
	if oneValue && !r.Revoke && !old.Revoke && maps.Equal(old.Options, r.Options) {
		r.Grace = old.Grace // an account with one value has no grace period
	}
}

func (p *Plan) writeRotation(n string, old, next *Rotation) {
	vault, path, _ := strings.Cut(n, "/")
	if next == nil {
		add(p, "delete rotation "+n, p.cl.Rotations().Delete, &hizov1.DeleteRotationRequest{Vault: vault, Path: path})
		return
	}
	stored := *cmp.Or(old, &Rotation{})
	pause := next.Paused && !stored.Paused
	if stored.Paused = next.Paused; !reflect.DeepEqual(*next, stored) {
		add(p, "set rotation "+n, p.cl.Rotations().Set, &hizov1.SetRotationRequest{
			Vault: vault, Path: path, Target: next.Target, Options: next.Options, EverySeconds: next.Every.seconds(),
			Cron: next.Cron, Zone: next.TZ, Window: next.Window, GraceSeconds: cmp.Or(next.Grace, "10m").seconds(),
			WaitForConsumers: next.Wait, DeadlineSeconds: next.Deadline.seconds(), RevokeIssued: next.Revoke,
		})
	}
	if pause {
		add(p, "pause rotation "+n, p.cl.Rotations().Pause, &hizov1.RotationRequest{Vault: vault, Path: path})
	}
}

// LeaseRole is a template of dynamic credentials.
type LeaseRole struct {
	Kind    string            `yaml:"kind" required:"" enum:"postgresql,mariadb,mysql,redis" help:"Kind of server."`
	Admin   string            `yaml:"admin" required:"" help:"The secret of the account that creates users."`
	Options map[string]string `yaml:"options" required:"" file:"" help:"Options of the server. They are stored unencrypted."`
	TTL     Duration          `yaml:"ttl" default:"1h" help:"Lifetime of a lease."`
	MaxTTL  Duration          `yaml:"max-ttl" default:"24h" help:"Maximum lifetime of a lease, including renewals."`
	Limit   uint32            `yaml:"limit" default:"1000" help:"Maximum number of concurrent leases."`
}

func (r *LeaseRole) check(c checker) {
	c.checkOptions(r.Options)
	c.referInVault(id{"secrets", r.Admin}, "admin")
	c.require(r.TTL != "0s" && cmp.Or(r.TTL, "1h").seconds() <= cmp.Or(r.MaxTTL, "24h").seconds(),
		"ttl must be between 1s and max-ttl: change one of them", "ttl")
}

func (s *state) readLeaseRoles(ctx context.Context, vault string) error {
	list, err := s.cl.Leases().ListRoles(ctx, &hizov1.ListLeaseRolesRequest{Vault: vault})
	for _, r := range list.GetRoles() {
		s.LeaseRoles[vault+"/"+r.GetName()] = &LeaseRole{
			Kind: r.GetKind(), Admin: r.GetAdmin(), Options: r.GetConfig(), TTL: duration(r.GetTtlSeconds()),
			MaxTTL: duration(r.GetMaxTtlSeconds()), Limit: r.GetLimit(),
		}
	}
	return err
}

func (p *Plan) writeLeaseRole(n string, _, next *LeaseRole) {
	vault, short, _ := strings.Cut(n, "/")
	if next == nil {
		add(p, "delete lease role "+n, p.cl.Leases().DeleteRole, &hizov1.LeaseRoleRequest{Vault: vault, Name: short})
		return
	}
	add(p, "put lease role "+n, p.cl.Leases().PutRole, &hizov1.PutLeaseRoleRequest{
		Vault: vault, Name: short, Kind: next.Kind, Config: next.Options, Admin: next.Admin,
		TtlSeconds: next.TTL.seconds(), MaxTtlSeconds: next.MaxTTL.seconds(), Limit: next.Limit,
	})
}

// Upstream is a server behind the credential proxy.
type Upstream struct {
	Kind      string            `yaml:"kind" required:"" enum:"postgresql,http" help:"Kind of server."`
	Secret    string            `yaml:"secret" help:"The secret that the proxy logs in with."`
	LeaseRole string            `yaml:"lease-role" help:"The lease role that creates a user for each proxy."`
	Options   map[string]string `yaml:"options" required:"" file:"" help:"Options of the server. They are stored unencrypted."`
	Record    string            `yaml:"record" default:"count" enum:"count,each" help:"How to audit connections."`
}

var quoted = lazyregexp.New(`"(\\.|[^"\\])*"`)

func (u *Upstream) check(c checker) {
	c.checkOptions(u.Options)
	c.referInVault(id{"secrets", u.Secret}, "secret")
	c.referInVault(id{"lease-roles", u.LeaseRole}, "lease-role")
	c.require(u.Secret+u.LeaseRole != "", "an upstream needs a credential: add secret or lease-role")
	if _, err := proxy.New(u.Kind, u.Options); err != nil && u.Kind != "" {
		message := quoted().ReplaceAllString(err.Error(), "…") // it must not show the values
		for _, value := range u.Options {
			if len(value) > 3 {
				message = strings.ReplaceAll(message, value, "…")
			}
		}
		c.report(errors.New(message), "options")
	}
}

func (s *state) readUpstreams(ctx context.Context, vault string) error {
	list, err := s.cl.Upstreams().ListUpstreams(ctx, &hizov1.ListUpstreamsRequest{Vault: vault})
	for _, in := range list.GetUpstreams() {
		u := &Upstream{
			Kind: in.GetKind(), Secret: in.GetSecret(), LeaseRole: in.GetLeaseRole(), Options: in.GetOptions(),
		}
		if in.GetRecordEach() {
			u.Record = "each"
		}
		s.Upstreams[vault+"/"+in.GetName()] = u
	}
	return err
}

func (p *Plan) writeUpstream(n string, _, next *Upstream) {
	vault, short, _ := strings.Cut(n, "/")
	if next == nil {
		add(p, "delete upstream "+n, p.cl.Upstreams().DeleteUpstream,
			&hizov1.UpstreamRequest{Vault: vault, Name: short})
		return
	}
	add(p, "put upstream "+n, p.cl.Upstreams().PutUpstream, &hizov1.PutUpstreamRequest{
		Vault: vault, Name: short, Kind: next.Kind, Options: next.Options, Secret: next.Secret,
		LeaseRole: next.LeaseRole, RecordEach: next.Record == "each",
	})
}
