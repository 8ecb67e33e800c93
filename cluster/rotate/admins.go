package rotate

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/transport/outbound"
)

// Time limits for comparing the servers of a vault's rotations and lease roles. After lookupTimeout,
// the remaining hosts are compared only by name.
const lookupTimeout, compareTimeout = 3 * time.Second, 10 * time.Second

// otherAdmins returns the administrator secrets of the other rotations and lease roles that are in
// the same vault as `a` and use the same servers. The map's keys are secret names. Each value
// describes the rotation or lease role that uses the secret. The administrator secret of `a` itself
// is omitted.
func (t *runner) otherAdmins(ctx context.Context, kind string, a target.Attempt) (map[string]string, error) {
	allowed, _ := t.Allowlist(a.Vault) // the call to the target reports the error
	lookups, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	aliases := map[string][]string{}
	servers := func(kind string, options map[string]string) (all []string) {
		for _, d := range t.Destinations(kind, options) { // each kind of lease role is also a kind of target
			if _, known := aliases[d]; !known {
				aliases[d] = aliasesOf(lookups, allowed, d)
			}
			all = append(all, aliases[d]...)
		}
		return all
	}
	own := map[string]bool{}
	for _, server := range servers(kind, a.Config) {
		own[server] = true
	}
	if len(own) == 0 {
		return nil, nil
	}
	limited, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	admins := map[string]string{}
	add := func(admin, user, itsKind string, options map[string]string) {
		// One Redis Sentinel can monitor several deployments, which differ in the master's name.
		master, itsMaster := a.Config["master"], options["master"]
		switch {
		case admin == "", admin == a.Vault+"/"+a.Path, admin == a.Config[target.OptionAdmin], admins[admin] != "":
		case master != "" && itsMaster != "" && master != itsMaster, limited.Err() != nil:
		case slices.ContainsFunc(servers(itsKind, options), func(server string) bool { return own[server] }):
			admins[admin] = user
		}
	}
	for _, r := range t.Store().RotationsAfter(a.Vault, "") {
		options := r.Options.Map()
		add(options[target.OptionAdmin], "the rotation of "+r.Vault+"/"+r.Path, r.Target, options)
	}
	for _, role := range t.Store().LeaseRolesAfter(a.Vault, "") {
		add(role.Vault+"/"+role.AdminPath, "the lease role "+role.Vault+"/"+role.Name, role.Target, role.Config.Map())
	}
	if limited.Err() != nil && ctx.Err() == nil {
		return nil, &failure{message: "comparing the servers with those of the vault's other rotations took too long"}
	}
	return admins, ctx.Err()
}

// aliasesOf returns a server's HOST:PORT, and IP:PORT for each of its addresses. It resolves only
// servers that the vault's allowlist allows, so that a team cannot use it to query the leader's DNS.
func aliasesOf(ctx context.Context, allowed outbound.Allowlist, destination string) []string {
	host, port, err := net.SplitHostPort(destination)
	if err != nil || strings.HasPrefix(destination, outbound.Command) {
		return nil
	}
	all := []string{strings.ToLower(destination)}
	if ctx.Err() == nil && allowed.Check(ctx, destination) == nil {
		ips, _ := outbound.LookupHost(ctx, host) // an unresolvable host is compared only by name
		for _, ip := range ips {
			all = append(all, net.JoinHostPort(ip, port))
		}
	}
	return all
}

// checkNotAdmin returns an error if `a` would change the password of an account that another
// rotation or lease role in the same vault uses as its administrator. To learn the account names,
// checkNotAdmin reads each administrator secret, and each read adds an audit record.
func (t *runner) checkNotAdmin(ctx context.Context, kind string, a target.Attempt) error {
	admins, err := t.otherAdmins(ctx, kind, a)
	if err != nil {
		return err
	}
	for _, admin := range slices.Sorted(maps.Keys(admins)) {
		value, err := t.releaseCurrent(ctx, admin, fmt.Sprintf("compared with the account of %s/%s", a.Vault, a.Path))
		if err != nil {
			return err
		}
		vault, path, _ := strings.Cut(admin, "/")
		its, _ := t.Store().Rotation(vault, path)
		same := a.Changes(value, its.Options.Map())
		envelope.WipeValue(value)
		if same {
			return &failure{permanent: true, message: fmt.Sprintf(
				"this account is the administrator of %s, which takes its login from %s and would be locked out: rotate %[2]s instead", admins[admin], admin)}
		}
	}
	return nil
}
