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

// This file applies a delegated vault's quota to what a node keeps in memory: the request rate, and
// pools such as open watches. Package fsm applies it to stored objects.

// Account identifies who is charged for a call: a principal, and possibly a delegated vault. All
// calls that are charged to one vault count as one client of a pool.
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

// AccountOf returns the account for a call whose request is not known yet. Only a workload is then
// charged to a vault, because a user may work in several.
func (g *Gate) AccountOf(principal string) Account {
	return newAccount(g.node.Store(), principal, fsm.VaultOfWorkload(principal))
}

// Account returns the account of an authorized attempt. Call.Body may use it.
func (a *Attempt) Account() Account { return cmp.Or(a.account, Account{Principal: a.Caller.Name}) }

// JobVault returns the vault of the calling workload, or of the pipeline that the calling user
// runs. It returns "" for a user who runs no pipeline.
func (a *Attempt) JobVault() string {
	if a.run != nil && a.run.Name != "" {
		return a.run.Pipeline.Vault
	}
	return a.Caller.Principal.Vault()
}

// Client returns the account as a client of a pool.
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

// PoolError returns the error for a call that could not take `size` units from a pool. The text
// `full` says what is exhausted. The error names the vault if its quota is the cause.
func (c Account) PoolError(pool *limit.Pool, size int, full string) *apierror.Error {
	if most := pool.Share(c.Quota()); c.vault != "" && pool.UsedBy(c.Client())+size > most {
		cause := apierror.QuotaReached(c.vault, c.quota, int64(most), "")
		return apierror.Newf(hizov1.ReasonOverloaded, "%s: %s", full, cause)
	}
	return apierror.Newf(hizov1.ReasonOverloaded, "%s: try again later", full)
}

// removingActions are the actions that can delete or revoke something. They count against the
// request rate of a vault, but are never rejected because of it.
var removingActions = []policy.Action{
	policy.Delete, policy.Destroy, policy.ShareRemove, policy.RoleRevoke, policy.TokenRevoke, policy.UserDisable,
	policy.BindingDelete, policy.PipelineDelete, policy.PipelineGrant, policy.PipelineSet, policy.PipelineRotateKey,
	policy.PipelineRevokeEncrypted, policy.LeaseRoleDelete, policy.LeaseRevoke, policy.RotationDelete,
	policy.RotationPause, policy.RotationRun, policy.UpstreamDelete,
}

// chargeVault determines the account of an attempt that has been decided, and counts the attempt
// against the request rate of the account's vault.
//
// A job is charged to its own vault, even if it uses a share. Any other call of a user is charged
// only if it is allowed, and the user has a role in the vault of the resource. So no one outside a
// vault can use up its quota.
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
	if a.account = account; a.start != nil && a.Caller.Principal.Vault() != "" {
		return nil // verifyLogin has counted the call
	}
	err := g.limiter.AllowVaultRequest(vault, account.quota, job, g.clock())
	unregisters := c.Self == policy.Consume
	switch {
	case !allowed:
		a.overQuota = err != nil // the client must still get the denial
	case err != nil && !unregisters && !slices.Contains(removingActions, t.Action):
		g.throttle.countRateLimited(a, fsm.Failed)
		g.metrics.rateLimited.Inc()
		return err
	}
	return nil
}

// chargeLogin counts a workload's verified login against the request rate of its vault.
func (g *Gate) chargeLogin(principal string) error {
	if account := g.AccountOf(principal); account.vault != "" {
		return g.limiter.AllowVaultRequest(account.vault, account.quota, true, g.clock())
	}
	return nil
}
