package frame

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
)

// Vaults returns the sorted names of the vaults that the user can see. With roles, it returns only
// those in which the user has one of the roles, possibly limited to a path.
func (r *Request) Vaults(roles ...string) (names []string, _ error) {
	for _, b := range r.Me.GetVaultRoles() {
		if len(roles) == 0 || slices.Contains(roles, b.GetRole()) {
			names = append(names, b.GetVault())
		}
	}
	listed := len(r.Me.GetRoles()) > 0 && (len(roles) == 0 || r.HasRole(roles...))
	for after := ""; listed; listed = after != "" {
		page, err := hizov1.NewVaultServiceClient(r.Conn).ListVaults(r.Ctx, &hizov1.ListVaultsRequest{After: &after})
		if err != nil && !IsDenied(err) {
			return nil, err
		}
		for _, v := range page.GetVaults() {
			names = append(names, v.GetName())
		}
		after = page.GetNext()
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}
