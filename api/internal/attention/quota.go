package attention

import (
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// Quota returns an item if a delegated vault has reached any limit of its quota, which is in
// percent.
func Quota(vault string, quota uint32, usage fsm.Usage) []*Item {
	var all []fsm.Limit
	for l := range fsm.NumLimits {
		all = append(all, l)
	}
	full := reached(usage, quota, all...)
	if full == "" {
		return nil
	}
	return []*Item{hizov1.VaultQuotaReached.Failure(vault, fmt.Sprintf(
		"The vault has reached its quota of %d%%: %s. Remove some, or ask a cluster-wide SecurityEngineer to raise it.",
		quota, full), "hizo vault delegate "+vault+" --quota PERCENT")}
}

// SharedLimits returns an item if all vaults together have reached a limit of the cluster. That can
// happen before any of them reaches its quota.
func SharedLimits(total fsm.Usage) []*Item {
	full := reached(total, 100, fsm.LimitPipelines, fsm.LimitBindings, fsm.LimitConsumers, fsm.LimitRotationBytes)
	if full == "" {
		return nil
	}
	return []*Item{hizov1.VaultQuotaReached.Failure("",
		"All vaults together have reached the cluster's limit: "+full+". Remove some.", "hizo vault list")}
}

// reached describes those of the given limits that a usage has reached, or returns "".
func reached(usage fsm.Usage, quota uint32, limits ...fsm.Limit) string {
	var parts []string
	for _, l := range limits {
		threshold := l.Max(quota)
		// Writes fail before the last byte is used. A hundredth of the smallest quota is more than
		// the largest secret version, and more than a typical rotation.
		if l == fsm.LimitSecretBytes || l == fsm.LimitRotationBytes {
			threshold -= l.Max(1) / 100
		}
		if usage.Used[l] >= threshold {
			parts = append(parts, fmt.Sprintf("%d of %d %s", usage.Used[l], l.Max(quota), l))
		}
	}
	return strings.Join(parts, ", ")
}
