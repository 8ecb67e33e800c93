package lease

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// Admin holds the administrator's credentials for the database server of a lease role.
type Admin struct {
	Value   target.Value
	Version uint32
	allowed outbound.Allowlist // where the credentials can be sent; nowhere in the zero Admin
}

// restrict returns a context that limits outbound connections to the allowlist of a. Use it for
// every call that sends these credentials.
func (a Admin) restrict(ctx context.Context) context.Context {
	return outbound.WithAllowlist(ctx, a.allowed)
}

// Wipe clears the credentials.
func (a Admin) Wipe() { envelope.WipeValue(a.Value) }

// ReleaseAdmin decrypts the database administrator's credentials for a request. It first commits an
// audit record, with the `why` argument as its detail. The error wraps ErrAdmin if the secret
// cannot be read. The caller must wipe the result.
func (e *Engine) ReleaseAdmin(ctx context.Context, n cluster.Leader, role fsm.LeaseRole, why string) (Admin, error) {
	return admin(ctx, cluster.NewTerm(n, 0, time.Now), role, 0, why)
}

// admin reads the given version of the database administrator's credentials, or the current version
// if version is 0. The credentials are not cached, so leases keep working when that secret is
// rotated.
func admin(ctx context.Context, t *cluster.Term, role fsm.LeaseRole, version uint32, why string) (Admin, error) {
	allowed, err := t.Allowlist(role.Vault)
	if err != nil {
		return Admin{}, err
	}
	where := role.Vault + "/" + role.AdminPath
	values, err := t.Release(ctx,
		&fsm.ReadVersions{Refs: []fsm.Ref{{Vault: role.Vault, Path: role.AdminPath, Version: version}}},
		fsm.Audit{Action: ActionAdmin, Resource: where, Decision: fsm.Allowed, Detail: why})
	if _, rejected := errors.AsType[*cluster.CodeError](err); rejected {
		// Do not name the admin secret in this error. If the lease role is shared, a lease holder
		// from another vault sees the error.
		return Admin{}, fmt.Errorf("%w: find its name with `hizo lease role show %s/%s`, and store its fields "+
			"username and password with `hizo secret put`", ErrAdmin, role.Vault, role.Name)
	}
	if err != nil {
		return Admin{}, err
	}
	return Admin{Value: values[0].Value, Version: values[0].Ref.Version, allowed: allowed}, nil
}

// maxEarlierAdmins limits how many earlier versions of an administrator's secret are read for one
// lease, in addition to the version that was used to create the lease. Each read adds an audit
// record.
const maxEarlierAdmins = 10

// retryAsOtherAdmins repeats a call for a lease that has failed with the current administrator of
// the lease's role. A server may let only the creator of a user change it, and the creator may have
// been replaced in two ways. So it tries, until a call succeeds:
//   - the other accounts that the secret has named since the lease was issued, each with its latest
//     password;
//   - the administrator and options of the role's current revision, if it has the same accounts.
//
// It returns nil if a call succeeds, and otherwise the error in the `failure` argument.
func retryAsOtherAdmins(
	ctx context.Context, t *cluster.Term, role fsm.LeaseRole, l fsm.Lease, current Admin, failure error,
	call func(context.Context, target.User) error,
) error {
	if failure == nil {
		return nil
	}
	why := "because the current administrator failed for lease " + fsm.LeaseText(l.ID)
	tried := []string{target.AdminLogin(current.Value).Username}
	succeeds := func(role fsm.LeaseRole, version uint32) bool {
		if ctx.Err() != nil {
			return false
		}
		other, err := admin(ctx, t, role, version, why)
		defer other.Wipe()
		name := target.AdminLogin(other.Value).Username
		if err != nil || version != 0 && slices.Contains(tried, name) {
			return false // an outdated password could trigger a lockout
		}
		tried = append(tried, name)
		return call(other.restrict(ctx), userOf(role, l, other)) == nil
	}
	for v := current.Version; v > max(1, l.AdminVersion) && current.Version-v < maxEarlierAdmins; v-- {
		if succeeds(role, v-1) {
			return nil
		}
	}
	if creator := max(1, l.AdminVersion); current.Version > creator+maxEarlierAdmins && succeeds(role, creator) {
		return nil
	}
	if now, ok := t.Store().LeaseRole(l.Vault, l.Role); ok && now.Revision != role.Revision &&
		sameAccounts(now, role) && verifyMAC(t, now, now.MAC) == nil && succeeds(now, 0) {
		return nil
	}
	return failure
}

// sameAccounts reports whether a database user name refers to the same account under the revisions
// a and b of a lease role. If it does not, dropping a user with the other revision could appear to
// succeed, only because it looks for the user in the wrong place.
func sameAccounts(a, b fsm.LeaseRole) bool {
	location := func(r fsm.LeaseRole) map[string]string {
		options := r.Config.Map()
		for _, name := range []string{
			"creation", "revocation", "rules", "owner", "database", "databases", "tls", "ca", "server_name",
		} {
			delete(options, name)
		}
		return options
	}
	return a.Target == b.Target && maps.Equal(location(a), location(b))
}
