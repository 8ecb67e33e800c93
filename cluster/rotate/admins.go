package rotate

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
)

// otherAdmins returns the administrator secrets of the other rotations and lease roles that are in
// the same vault as `a` and use the same servers. The map's keys are secret names. Each value
// describes the rotation or lease role that uses the secret. The administrator secret of `a` itself
// is omitted.
func (t *runner) otherAdmins(ctx context.Context, kind string, a target.Attempt) map[string]string {
	own := target.Endpoints(kind, a.Config)
	if len(own) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second) // timeout for the DNS lookups
	defer cancel()
	admins, hosts := map[string]string{}, target.Hosts{}
	add := func(admin, user, itsKind string, options map[string]string) {
		if admin != "" && admin != a.Vault+"/"+a.Path && admin != a.Config[target.OptionAdmin] && admins[admin] == "" &&
			hosts.Overlap(ctx, own, target.Endpoints(itsKind, options)) {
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
	return admins
}

// checkNotAdmin returns an error if `a` would change the password of an account that another
// rotation or lease role in the same vault uses as its administrator. To learn the account names,
// checkNotAdmin reads each administrator secret, and each read adds an audit record.
func (t *runner) checkNotAdmin(ctx context.Context, kind string, a target.Attempt) error {
	admins := t.otherAdmins(ctx, kind, a)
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
