package gate

import (
	"context"
	"crypto/sha256"
	"net/netip"
	"time"

	"github.com/google/uuid"

	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/fsm"
)

// Requester returns a storable description of the caller: its login, pipeline and address. A
// command saves it with an object that is valid only while the caller has access. Gate.AttemptOf
// later uses it to check that access again.
func (a *Attempt) Requester() *fsm.Requester {
	addr, _ := a.origin.addr.MarshalText() // never fails; empty for an unknown address
	// Keep only the groups that may run the requested pipeline. The full list can take 48 KiB,
	// which is too much to store with every consumer (a registered process that uses secrets).
	login := a.Caller.token
	login.Groups = a.runnerGroups()
	return a.Store.NewRequester(login, a.named, string(addr))
}

// AttemptOf returns an Attempt for checking whether r, the caller of an earlier request, still has
// access now. It returns nil if that caller's login was revoked. Use the Attempt only for queries,
// such as Gate.Allows.
//
// AttemptOf fails if this node is not the unsealed leader, or if a stored object that authorization
// needs is damaged.
func (g *Gate) AttemptOf(r *fsm.Requester) (*Attempt, error) {
	addr, _ := netip.ParseAddr(r.Addr)
	a, err := g.newAttempt(&Call{}, origin{addr: addr})
	if err != nil || a.Store.LoginRevoked(r) {
		return nil, err
	}
	login := &r.Login
	principal, err := name.ParsePrincipal(login.Principal)
	if err != nil {
		return nil, err
	}
	rolesKey := fsm.ObjRoles(login.Principal)
	a.named, a.Caller = r.Pipeline, &Caller{
		Principal: principal, Name: login.Principal, Method: login.Method, Groups: login.Groups,
		// The name is a sufficient cache key here. Cached authorization decisions depend only on
		// the caller's name and applicable roles.
		cacheKey: sha256.Sum256([]byte(rolesKey)), reads: []fsm.Read{{Object: rolesKey, Index: a.Store.Index(rolesKey)}},
	}
	if a.Now >= login.MaxExpires {
		a.Caller.Groups = nil // only a new login can show that the user is still a member
	}
	if a.Caller.Roles, err = a.rolesOf(login.Principal); err != nil {
		return nil, err
	}
	if login.Binding != "" {
		ok, _, err := g.federation.BindingStillMatches(federation.State{Store: a.Store, Verify: a.VerifyMAC}, login)
		if !ok || err != nil {
			return nil, err
		}
		a.Caller.Claims = federation.Facts(login.Claims)
	}
	if _, _, err := g.policies.get(a.View); err != nil {
		return nil, err
	}
	if _, err := a.CallerRun(); err != nil {
		return nil, err
	}
	return a, nil
}

// Leads reports whether this node is the unsealed leader, as far as it knows.
func (g *Gate) Leads() bool {
	_, err := g.leaderView()
	return err == nil
}

// RequestTime returns the timestamp embedded in the call's request ID, in Unix milliseconds by the
// client's clock. Retries of a call have the same timestamp. It returns 0 if there is no valid
// request ID.
func (g *Gate) RequestTime(ctx context.Context) int64 {
	id, err := requestID(ctx, g.ClusterTime())
	if err != nil {
		return 0
	}
	return time.Unix(uuid.UUID(id).Time().UnixTime()).UnixMilli()
}

// MarkGranted calls Run.MarkGranted for the pipeline that CallerRun or SetSubjects has found.
func (a *Attempt) MarkGranted(t *Subject) { a.run.MarkGranted(t) }
