package fsm

import (
	"cmp"
	"strings"
)

// A delegated vault may store Delegation.Quota percent of each Limit. No command contains code for
// this. Apply derives each vault's usage from the staged writes, with the `charges` table, and
// rejects a command that makes a usage grow beyond the quota. A command that frees something or
// changes nothing therefore succeeds even if the quota was lowered below the usage.
//
// Usage is counted for all vaults, so it is already correct when a vault is delegated.

// Limit is a stored quantity of which each delegated vault gets a part. The numbers are part of the
// storage format.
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

// charge is what one stored object adds to a vault's usage. An empty vault means that it adds
// nothing.
type charge struct {
	vault  string
	limit  Limit
	amount int64
}

// minSecretBytes is the least that a version or a secret's metadata counts for.
const minSecretBytes = 1 << 10

// charges returns the charge of an object, for each kind in the `stored` table that counts against
// a quota. The `name` argument is the object's database key without the kind. What a job uses
// counts against the job's vault, even if the secret or lease role is shared by another vault.
//
// TestEveryStoredKindIsBounded states what bounds the other kinds.
var charges = map[string]func(name string, o object) charge{
	"version": func(name string, o object) charge {
		c := charge{firstSegment(name), LimitSecretBytes, minSecretBytes}
		if v := o.(*storedVersion); !v.Destroyed {
			c.amount = max(c.amount, int64(v.Size))
		}
		return c
	},
	"metadata": func(name string, o object) charge {
		size := 0
		for _, p := range o.(*Metadata).Custom {
			size += len(p.Key) + len(p.Value)
		}
		return charge{firstSegment(name), LimitSecretBytes, int64(max(size, minSecretBytes))}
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
	"consumer": func(_ string, o object) charge { return charge{o.(*consumer).Vault, LimitConsumers, 1} },
	"lease": func(_ string, o object) charge {
		l := o.(*Lease)
		return charge{cmp.Or(VaultOfWorkload(l.Principal), vaultOfName(l.Pipeline), l.Vault), LimitLeases, 1}
	},
	"workload":     chargeOne(LimitWorkloads),
	"share":        chargeOne(LimitGrants),
	"pipelineuser": chargeOne(LimitGrants),
	"pipeline":     chargeOne(LimitPipelines),
	"claimbinding": chargeOne(LimitBindings),
	"leaserole":    chargeOne(LimitLeaseRoles),
}

// chargeOne counts each object once, against the vault with which its name begins.
func chargeOne(l Limit) func(string, object) charge {
	return func(name string, _ object) charge { return charge{firstSegment(name), l, 1} }
}

func firstSegment(s string) string {
	segment, _, _ := strings.Cut(s, "/")
	return segment
}

// stageUsage stages the changes of Usage objects that follow from the other staged writes. Further
// calls do nothing until these writes are accepted or discarded.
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
	for i := len(t.staged) - 1; i >= 0; i-- { // only the last write of each object counts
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
}

func (t *tx) acceptedUsage(name string) Usage {
	if u, ok := t.accepted(name).(*Usage); ok {
		return *u
	}
	return Usage{}
}

// checkQuota returns the quota that the current command's writes exceed, or nil. Commands of nodes
// are counted but never rejected, so that a rotation can always store its new value. Package
// cluster/rotate limits how far rotations exceed the quota.
func (t *tx) checkQuota() *QuotaExceeded {
	if strings.HasPrefix(t.cmd.Principal, "node/") {
		return nil
	}
	first := len(t.staged)
	t.stageUsage()
	for _, w := range t.staged[first:] {
		vault := w.name[len(prefixUsage):]
		d := find[Delegation](t, ObjDelegation(vault))
		if d == nil {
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

// isAtQuota reports whether a vault had used all its quota of a limit before the current command.
func (t *tx) isAtQuota(vault string, l Limit) bool {
	d := find[Delegation](t, ObjDelegation(vault))
	return d != nil && t.acceptedUsage(prefixUsage + vault).Used[l] >= l.Max(d.Quota)
}

// checkUsage checks that the stored usage of each vault is the sum of its charges.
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
