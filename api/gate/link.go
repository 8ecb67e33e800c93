package gate

import (
	"context"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
)

// FindLink returns the one-time link with the given hash, if it is still valid for one of the given
// uses. The link's User is never empty.
//
// A link is valid only while its creator is an enabled SecurityEngineer, because the creator knows
// the link's secret code. Any change to the creator's user record invalidates the link permanently.
func (a *Attempt) FindLink(hash []byte, use fsm.LinkUse) (fsm.Link, bool, error) {
	a.DependOn(fsm.ObjLink(hash))
	l, ok := a.Store.Link(hash)
	if !ok || l.Remaining()&use == 0 || l.Expires <= a.Now {
		return fsm.Link{}, false, nil
	}
	l.Hash = hash // verify the MAC against the requested hash, to detect a record copied from another link
	if err := a.VerifyMAC(l, l.MAC, fsm.ObjLink(hash)); err != nil {
		return fsm.Link{}, false, err
	}
	if maker, err := name.ParsePrincipal(l.By); err == nil {
		if ok, err := a.IsEngineer(maker); !ok || err != nil || a.Store.Index(ObjPrincipal(maker)) > l.Changed {
			return fsm.Link{}, false, err
		}
	}
	if l.User == "" {
		l.User = firstUser(a.Store)
	}
	return l, a.Store.LinkValid(l, l.User), nil
}

// IsEngineer reports whether a principal is enabled and has the SecurityEngineer role. The gate
// retries the call if either fact changes before the command is applied.
func (a *Attempt) IsEngineer(p name.Principal) (bool, error) {
	a.DependOn(ObjPrincipal(p))
	a.DependOn(fsm.ObjRoles(p.String()))
	if ok, err := a.Enabled(p); !ok || err != nil {
		return false, err
	}
	roles, err := a.rolesOf(p.String())
	return slices.Contains(roles, policy.SecurityEngineer), err
}

// firstUser returns the name of the oldest user, if that user still has a role that was granted by
// an enrollment code. Otherwise it returns "".
func firstUser(store *fsm.Store) string {
	users := store.Users()
	for _, u := range users {
		if slices.ContainsFunc(store.Roles(fsm.ObjUser(u.Name)), func(b fsm.RoleBinding) bool {
			return b.By == MethodEnrollment
		}) &&
			!slices.ContainsFunc(users, func(other fsm.User) bool { return other.Created < u.Created }) {
			return u.Name
		}
	}
	return ""
}

// GetLink is like FindLink, but for an unauthenticated caller. The call is not audited. An invalid
// link is rate limited and counted in the same way as an invalid token.
func (g *Gate) GetLink(ctx context.Context, hash []byte) (fsm.Link, error) {
	a, err := g.newAttempt(&Call{}, originOf(ctx))
	if err != nil {
		return fsm.Link{}, err
	}
	l, ok, err := a.FindLink(hash, ^fsm.LinkUse(0))
	if ok || err != nil {
		return l, err
	}
	if err := g.rejectUnauthenticated(ctx, a.origin); apierror.From(err).Reason != hizov1.ReasonUnauthenticated {
		return fsm.Link{}, err
	}
	return fsm.Link{}, apierror.NotFound(
		"this link is used up, has expired, or is not known: ask a SecurityEngineer for a new one")
}
