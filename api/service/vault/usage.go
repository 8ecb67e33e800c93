package vault

import (
	"fmt"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/fsm"
)

// addUsage fills in v's current usage of each limit. It does so only for a delegated vault, which
// has a quota.
func addUsage(store *fsm.Store, v *hizov1.Vault) {
	if v.GetQuotaPercent() == 0 {
		return
	}
	usage := store.Usage(v.GetName())
	for l := range fsm.NumLimits {
		v.Usage = append(v.Usage, &hizov1.QuotaUsage{
			Limit: l.String(), Used: usage.Used[l], Max: l.Max(v.GetQuotaPercent()),
		})
	}
}

// usageWarnings returns a warning for each limit where the vault's usage exceeds its quota.
func usageWarnings(v *hizov1.Vault) (warnings []string) {
	for _, u := range v.GetUsage() {
		if u.GetUsed() > u.GetMax() {
			warnings = append(warnings, fmt.Sprintf(
				"vault %s has %d %s, and its quota allows %d: they stay, but no more can be added",
				v.GetName(), u.GetUsed(), u.GetLimit(), u.GetMax()))
		}
	}
	return warnings
}
