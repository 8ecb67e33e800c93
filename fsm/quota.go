package fsm

import (
	"cmp"
	"strings"
)

// A delegated vault (see Delegation) may use Delegation.Quota percent of each Limit. The quota is
// enforced centrally, not in the individual commands. Apply computes each vault's usage from the
// command's staged writes and the `charges` table. It rejects a command that increases a usage
// beyond the quota. A command that does not increase usage succeeds even if the vault is already
// over its quota.
//
// Usage is tracked for all vaults, so it is already correct when a vault becomes delegated.

// Limit identifies a kind of stored resource that is subject to per-vault quotas, such as secret
// bytes or workloads. Its numeric values are part of the storage format.
type Limit uint8

// Limits that a quota applies to.
const (
	LimitSecretBytes Limit = iota // versions and metadata
	LimitWorkloads
	LimitCredentials // certificates and unused secret IDs of workloads
	LimitLogins      // tokens and used secret IDs of workloads, and requesters of reads with an expiry
	LimitGrants      // role bindings, shares, and permissions to run a pipeline
	LimitPipelines
	LimitBindings
	LimitConsumers
	LimitRotationBytes
	LimitLeaseRoles
	LimitLeases

	NumLimits // the number of limits
)

// limits holds the name of each Limit, and the amount that corresponds to a quota of 100%. Like the
// values in limits.go, the amounts must be the same on all nodes.
var limits = [NumLimits]struct {
	name string
	base int64
}{
	LimitSecretBytes:   {"secret bytes", 10 << 30},
	LimitWorkloads:     {"workloads", 100_000},
	LimitCredentials:   {"credentials", 100_000},
	LimitLogins:        {"logins", 1_000_000},
	LimitGrants:        {"grants", 100_000},
	LimitPipelines:     {"pipelines", MaxPipelines},
	LimitBindings:      {"bindings", MaxClaimBindings},
	LimitConsumers:     {"consumers", MaxConsumers},
	LimitRotationBytes: {"rotation bytes", MaxRotationBytes},
	LimitLeaseRoles:    {"lease roles", 2000},
	LimitLeases:        {"leases", 100_000},
}

// String returns the name of the limit, such as "pipelines".
func (l Limit) String() string { return limits[l].name }

// Max returns how much of the limit a vault with the given quota, in percent, may use.
func (l Limit) Max(quota uint32) int64 { return limits[l].base * int64(quota) / 100 }

// QuotaExceeded is the Result.Value of a command that failed with CodeLimit because of a quota.
type QuotaExceeded struct {
	Vault string
	Limit Limit
	Quota uint32 // percent
}

// Usage holds how much of each Limit a vault uses.
type Usage struct{ Used [NumLimits]int64 }

const prefixUsage = "usage/"

// Usage returns how much of each limit a vault uses, whether or not it is delegated.
func (s *Store) Usage(vault string) Usage {
	u, _ := read[Usage](s, prefixUsage+vault)
	return u
}

// charge is the amount that one stored object adds to a vault's usage of a Limit. If the vault
// field is empty, the object is not charged to any vault.
type charge struct {
	vault  string
	limit  Limit
	amount int64
}

// minSecretBytes is the minimum number of bytes charged to a quota for one secret version, or for
// one secret's metadata.
const minSecretBytes = 1 << 10

// QuotaUnit is the number of bytes for which a consumer, or a request, counts once more toward its
// vault's quota.
const QuotaUnit = 4 << 10

// charges holds a function for each kind of object in the `stored` table that is subject to a
// quota. The function returns how much quota one object uses. Its `name` argument is the object's
// database key without the kind. An object that belongs to a job is charged to the job's vault,
// even if the job uses a secret or lease role that another vault has shared.
//
// TestEveryStoredKindIsBounded documents what limits the other kinds of objects.
var charges = map[string]func(name string, o object) charge{
	"version": func(name string, o object) charge {
		c := charge{firstSegment(name), LimitSecretBytes, minSecretBytes}
		if v := o.(*storedVersion); !v.Destroyed {
			c.amount = max(c.amount, int64(v.Size))
		}
		return c
	},
	"metadata": func(name string, o object) charge {
		m := o.(*Metadata)
		size := len(m.Owner) + len(m.Description)
		for _, p := range m.Custom {
			size += len(p.Key) + len(p.Value)
		}
		return charge{firstSegment(name), LimitSecretBytes, int64(max(size, minSecretBytes))}
	},
	"dates": func(name string, o object) charge {
		return charge{firstSegment(name), LimitSecretBytes, int64(fieldDatesBytes * len(o.(*storedDates).Fields))}
	},
	"secretid": func(_ string, o object) charge {
		id := o.(*SecretID)
		if id.Spent() {
			return charge{vaultOfName(id.Workload), LimitLogins, 1}
		}
		return charge{vaultOfName(id.Workload), LimitCredentials, 1}
	},
	"certificate": func(_ string, o object) charge {
		return charge{VaultOfWorkload(o.(*Certificate).Principal), LimitCredentials, 1}
	},
	"token": func(_ string, o object) charge {
		return charge{VaultOfWorkload(o.(*storedToken).Token.Principal), LimitLogins, 1}
	},
	"requester": func(_ string, o object) charge {
		return charge{o.(*storedRequester).Requester.vault(), LimitLogins, 1}
	},
	"vaultroles": func(name string, o object) charge {
		return charge{firstSegment(name), LimitGrants, int64(len(o.(*roleSet).Bindings))}
	},
	"rotation": func(name string, o object) charge {
		return charge{firstSegment(name), LimitRotationBytes, int64(o.(*Rotation).Size())}
	},
	"consumer": func(_ string, o object) charge { return o.(*consumer).charge() },
	// Each stored revision of a lease role counts, because a lease keeps a replaced revision stored.
	"leaseterms": func(_ string, o object) charge { return charge{o.(*leaseTerms).Role.Vault, LimitLeaseRoles, 1} },
	"lease": func(_ string, o object) charge {
		l := o.(*Lease)
		return charge{cmp.Or(VaultOfWorkload(l.Principal), vaultOfName(l.Pipeline), l.Vault), LimitLeases, 1}
	},
	"workload":     chargeOne(LimitWorkloads),
	"share":        chargeOne(LimitGrants),
	"pipelineuser": chargeOne(LimitGrants),
	"pipeline":     chargeOne(LimitPipelines),
	"claimbinding": chargeOne(LimitBindings),
}

// chargeOne returns a function that charges each object one unit of the limit l. The first segment
// of the object's name is the vault that is charged.
func chargeOne(l Limit) func(string, object) charge {
	return func(name string, _ object) charge { return charge{firstSegment(name), l, 1} }
}

func firstSegment(s string) string {
	segment, _, _ := strings.Cut(s, "/")
	return segment
}

// stageUsage updates the vaults' Usage objects to reflect the current command's staged writes. The
// updates are staged too. Further calls do nothing until the staged writes are accepted or
// discarded.
func (t *tx) stageUsage() {
	if t.usageStaged || len(t.staged) == 0 {
		return
	}
	t.usageStaged = true
	usages, seen := map[string]*Usage{}, map[string]bool{}
	add := func(c charge, sign int64) {
		if c.vault == "" {
			return
		}
		u := usages[c.vault]
		if u == nil {
			name := prefixUsage + c.vault
			u = new(t.acceptedUsage(name))
			usages[c.vault] = u
			t.put(name, u)
		}
		u.Used[c.limit] += sign * c.amount
	}
	writes := len(t.staged)
	for i := writes - 1; i >= 0; i-- { // only the last write of each object counts
		w := t.staged[i]
		kind, name, _ := strings.Cut(w.name, "/")
		chargeOf := charges[kind]
		if chargeOf == nil || seen[w.name] {
			continue
		}
		seen[w.name] = true
		var before, after charge
		if o := t.accepted(w.name); o != nil {
			before = chargeOf(name, o)
		}
		if w.object != nil {
			after = chargeOf(name, w.object)
		}
		if before != after {
			add(before, -1)
			add(after, 1)
		}
	}
	// Delete a Usage that is zero, so that none is left once a deleted vault's last token has expired.
	for i := writes; i < len(t.staged); i++ {
		if *t.staged[i].object.(*Usage) == (Usage{}) {
			t.staged[i].object = nil
		}
	}
}

func (t *tx) acceptedUsage(name string) Usage {
	if u, ok := t.accepted(name).(*Usage); ok {
		return *u
	}
	return Usage{}
}

// checkQuota returns the quota that the current command's writes exceed, or nil if there is none.
// Commands whose principal is a node add to the usage but are never rejected, so that a secret
// rotation can always store its new value. Package cluster/rotate limits how far rotations can
// exceed the quota.
func (t *tx) checkQuota() *QuotaExceeded {
	if strings.HasPrefix(t.cmd.Principal, "node/") {
		return nil
	}
	first := len(t.staged)
	t.stageUsage()
	for _, w := range t.staged[first:] {
		vault := w.name[len(prefixUsage):]
		d := find[Delegation](t, ObjDelegation(vault))
		if d == nil || w.object == nil {
			continue
		}
		before, after := t.acceptedUsage(w.name), w.object.(*Usage)
		for l := range NumLimits {
			if after.Used[l] > max(before.Used[l], l.Max(d.Quota)) {
				return &QuotaExceeded{Vault: vault, Limit: l, Quota: d.Quota}
			}
		}
	}
	return nil
}

// exceedsQuota reports whether adding c to the usage before the current command exceeds the quota.
func (t *tx) exceedsQuota(c charge) bool {
	d := find[Delegation](t, ObjDelegation(c.vault))
	return d != nil && t.acceptedUsage(prefixUsage + c.vault).Used[c.limit]+c.amount > c.limit.Max(d.Quota)
}

// checkUsage checks that the stored Usage of each vault equals the total that the `charges` table
// computes for the vault's objects.
func (v *verifier) checkUsage() {
	rest := map[string]Usage{} // the charges minus the stored usage
	for key, o := range v.objects {
		kind, name, _ := strings.Cut(key, "/")
		if stored, ok := o.(*Usage); ok {
			u := rest[name]
			for l, n := range stored.Used {
				u.Used[l] -= n
			}
			rest[name] = u
		} else if chargeOf := charges[kind]; chargeOf != nil {
			c := chargeOf(name, o)
			u := rest[c.vault]
			u.Used[c.limit] += c.amount
			rest[c.vault] = u
		}
	}
	for vault, u := range rest {
		if vault != "" && u != (Usage{}) {
			v.reportf("the usage of vault %q is too low by %v", vault, u.Used)
		}
	}
}
