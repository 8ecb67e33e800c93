package grant

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/outbound"
)

// CheckRevealable checks that the caller may reveal the given secrets, and returns a denial
// otherwise. It is used when a caller configures a rotation or a lease role, because those send
// secrets to a server. Without this check, a caller could capture the secrets by naming their own
// server.
func CheckRevealable(a *gate.Attempt, kind string, secrets ...gate.Subject) error {
	if kind == "generated" { // generated values are not sent to any server
		return nil
	}
	for _, s := range secrets {
		s.Action = policy.Reveal
		if allowed, err := a.Allows(s); err != nil {
			return err
		} else if !allowed {
			return gate.Deny(
				"this uses %s for a server or an account of your choice, so you need permission to reveal it", s.Name)
		}
	}
	return nil
}

// CheckAdminSecret calls CheckRevealable for the secret that Hizo uses to log in to an external
// server. The `admin` argument names that secret as VAULT/PATH.
func CheckAdminSecret(a *gate.Attempt, kind, admin string) error {
	vault, path, _ := strings.Cut(admin, "/")
	return CheckRevealable(a, kind, gate.Subject{Resource: policy.Secret(vault, path), Name: admin})
}

// ParseAdmin parses the name of an admin secret, which a rotation or a lease role uses to log in to
// an external server. The secret must be in the given vault.
func ParseAdmin(vault, admin string) (name.Resource, error) {
	r, err := name.ParseResource(admin)
	if err == nil && r.Vault != vault {
		err = apierror.Invalid("admin", "an admin secret is in the vault of its rotation or lease role: "+
			"store it in %s", vault)
	}
	return r, err
}

// CheckAllowlist checks that a delegated (team-managed) vault has all the destinations on its
// allowlist, and returns a denial otherwise. It returns nil for a vault that is not delegated. A
// DNS failure is an outage, not a denial. See outbound.Allowlist.Check.
func CheckAllowlist(ctx context.Context, a *gate.Attempt, vault string, destinations ...string) error {
	d, delegated, err := a.FindDelegation(vault)
	if err != nil || !delegated {
		return err
	}
	if len(destinations) > outbound.MaxDestinations {
		return gate.Deny("a delegated vault can name at most %d servers or audiences at once", outbound.MaxDestinations)
	}
	// The team chooses the host names, and so the DNS servers. An audience needs no lookup.
	if slices.ContainsFunc(destinations, func(d string) bool { return !strings.HasPrefix(d, outbound.Audience) }) {
		if err := request.WaitForServer(ctx, a.Account()); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()
	err = outbound.Allowlist{Vault: vault, Entries: d.Allow}.Check(ctx, destinations...)
	if outbound.IsUnresolved(err) {
		return apierror.Newf(hizov1.ReasonTarget, "%v", err)
	} else if err != nil {
		return gate.Deny("%v", err)
	}
	return nil
}

// LookupTimeout limits the time for all DNS lookups of one check of an allowlist.
const LookupTimeout = 5 * time.Second

// RetiresUnix returns the time by which a rotation will invalidate the secret's old value, in Unix
// seconds. That time exists only during the grace period, when the new value is current and the old
// one is not retired yet. At other times it returns 0.
func RetiresUnix(store *fsm.Store, r *fsm.Rotation) int64 {
	if r.Attempt.State != fsm.RotationPromoted {
		return 0
	}
	if r.OneValue || store.WithoutGrace(r) {
		return r.Attempt.Promoted / 1000
	}
	after := r.Grace
	if r.Wait {
		after = max(after, r.Deadline)
	}
	return max(r.Attempt.Promoted+after, store.PromisedUntil(r)) / 1000
}
