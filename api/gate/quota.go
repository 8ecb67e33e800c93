package gate

import (
	"cmp"
	"slices"

	"github.com/hizo/hizo/api/apierror"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// A delegated vault is managed by its own team, and has a quota: a percentage of each shared limit.
// This file enforces the quota for a node's in-memory limits, namely the request rate and resource
// pools such as open watches. Package fsm enforces the quota for stored objects.

// Account identifies whose limits a call is charged to: a principal, and possibly a delegated vault
// (a vault that a team manages itself, under a quota). A limit.Pool treats all calls that are
// charged to the same vault as coming from one client.
type Account struct {
	Principal string
	vault     string // empty if no quota applies
	quota     uint32 // percent
}

func newAccount(store *fsm.Store, principal, vault string) Account {
	if vault != "" {
		if d, ok := store.Delegation(vault); ok {
			return Account{principal, vault, d.Quota}
		}
	}
	return Account{Principal: principal}
}

// AccountOf returns the Account to charge before the call's request is known. A workload is charged
// to its own vault. A user is charged to no vault, because a user may work in several.
func (g *Gate) AccountOf(principal string) Account {
	return newAccount(g.node.Store(), principal, fsm.VaultOfWorkload(principal))
}

// Account returns the Account that this call is charged to. It is valid after authorization, so a
// Call.Body callback may use it.
func (a *Attempt) Account() Account { return cmp.Or(a.account, Account{Principal: a.Caller.Name}) }

// JobVault returns the vault of the calling workload, or of the pipeline that the calling user
// runs. It returns "" for a user who runs no pipeline.
func (a *Attempt) JobVault() string {
	if a.run != nil && a.run.Name != "" {
		return a.run.Pipeline.Vault
	}
	return a.Caller.Principal.Vault()
}

// Client returns the identity under which a limit.Pool tracks the account's usage.
func (c Account) Client() limit.Client {
	if c.vault == "" {
		return limit.Principal(c.Principal)
	}
	return limit.Client{{Name: "vault/" + c.vault}, {Name: c.Principal}}
}

// Quota returns the percentage of a pool that the account's vault may hold, or 0 if no quota
// applies.
func (c Account) Quota() int { return int(c.quota) }

// TakeBeyondQuota is like limit.Pool.Take, but a vault may hold more than its quota while the pool
// has room.
func (c Account) TakeBeyondQuota(pool *limit.Pool, size int, end func()) (*limit.Slot, bool) {
	if c.vault == "" {
		return pool.Take(c.Client(), size, end)
	}
	return pool.TakeWithin(100, c.Client(), size, end)
}

// PoolError returns the error for a call that could not take `size` units from a pool. The `full`
// argument is a message that names the exhausted resource. If the cause is the vault's quota, the
// error also names the vault.
func (c Account) PoolError(pool *limit.Pool, size int, full string) *apierror.Error {
	if most := pool.Share(c.Quota()); c.vault != "" && pool.UsedBy(c.Client())+size > most {
		cause := apierror.QuotaReached(c.vault, c.quota, int64(most), "")
		return apierror.Newf(hizov1.ReasonOverloaded, "%s: %s", full, cause)
	}
	return apierror.Newf(hizov1.ReasonOverloaded, "%s: try again later", full)
}

// removingActions are the actions that can only delete or revoke. They count toward a vault's
// request rate limit, but are still allowed when the vault exceeds that limit. For actions that can
// also add something, see Call.Removes.
var removingActions = []policy.Action{
	policy.Delete, policy.Destroy, policy.ShareRemove, policy.RoleRevoke, policy.TokenRevoke, policy.BindingDelete,
	policy.PipelineDelete, policy.PipelineRevokeEncrypted, policy.LeaseRoleDelete, policy.LeaseRevoke,
	policy.RotationDelete, policy.UpstreamDelete, policy.VaultDelete,
}

// auditRecordSize is the typical size of an audit record, in bytes.
const auditRecordSize = 256

// chargeVault runs after authorization. It chooses the Account that the call is charged to, and
// counts the call toward the request rate limit of that account's vault. A small request can cause
// a large write, so the call counts once more for each fsm.QuotaUnit of its audit records and of
// Attempt.Rewrites.
//
// A job is charged to its own vault, even if it uses a resource that another vault shares. A user
// who runs no job is charged to the resource's vault, but only if the call is allowed and the user
// has a role in that vault. Outsiders therefore cannot exhaust a vault's quota.
func (g *Gate) chargeVault(c *Call, a *Attempt, allowed bool) error {
	t, vault := &a.Subjects[0], a.JobVault()
	job := vault != ""
	if !job && allowed && t.Action.HasVaultScope() {
		vault = t.Resource.Vault()
	}
	account := newAccount(a.Store, a.Caller.Name, vault)
	if account.vault == "" {
		return nil
	}
	if !job {
		if bindings, _ := a.bindingsIn(a.Caller, vault); len(bindings) == 0 {
			return nil
		}
	}
	a.account = account
	n := (len(a.Subjects)*auditRecordSize + a.Rewrites) / fsm.QuotaUnit
	if allowed && c.AuditDenialsOnly { // the call commits nothing
		n = 0
	}
	if a.start == nil || a.Caller.Principal.Vault() == "" { // otherwise verifyLogin has counted the call
		n++
	}
	if n == 0 {
		return nil
	}
	err := g.limiter.AllowVaultRequest(vault, account.quota, n, job, g.clock())
	if allowed && err != nil && (c.Removes || slices.Contains(removingActions, t.Action)) {
		err = g.limiter.Principal(a.Caller.Name).AllowRemoval(g.clock())
	}
	switch {
	case !allowed:
		a.overQuota = err != nil // the client must still get the denial
	case err != nil:
		g.throttle.countRateLimited(a, fsm.Failed)
		g.metrics.rateLimited.Inc()
		return err
	}
	return nil
}

// chargeLogin counts a workload's verified login against the request rate of its vault.
func (g *Gate) chargeLogin(principal string) error {
	if account := g.AccountOf(principal); account.vault != "" {
		return g.limiter.AllowVaultRequest(account.vault, account.quota, 1, true, g.clock())
	}
	return nil
}
