package vault

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// withUsage adds a column to a table that has one row per vault. For each vault, the column shows
// the limit that the vault is closest to reaching. The column is omitted if the server reported no
// usage.
func withUsage(t cli.Table, vaults []*hizov1.Vault) cli.Table {
	if !slices.ContainsFunc(vaults, func(v *hizov1.Vault) bool { return len(v.GetUsage()) > 0 }) {
		return t
	}
	t.Head = append(t.Head, "HIGHEST USAGE")
	for i, v := range vaults {
		text := "-"
		if len(v.GetUsage()) > 0 {
			u := slices.MaxFunc(v.GetUsage(), func(a, b *hizov1.QuotaUsage) int {
				return cmp.Compare(float64(a.GetUsed())/float64(a.GetMax()), float64(b.GetUsed())/float64(b.GetMax()))
			})
			text = fmt.Sprintf("%d of %d %s", u.GetUsed(), u.GetMax(), u.GetLimit())
		}
		t.Rows[i] = append(t.Rows[i], text)
	}
	return t
}
