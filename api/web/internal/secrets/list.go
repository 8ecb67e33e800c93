package secrets

import (
	"cmp"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// The numbers of secrets up to which the filters show counts. A page load counts few, so that it is
// fast. The first live update follows at once, and counts more.
const (
	countOnLoad   = 50
	countOnUpdate = 5000
)

type listView struct {
	frame.Viewer
	List     *frame.List
	Rows     []row
	Vault    string
	Total    uint32 // secrets that match the search text
	Listable bool
	Writes   bool // the user can create secrets
	// Reviews is true if the user can see rotations and consumers.
	Reviews bool
}

func loadList(r *frame.Request) (frame.Page, error) {
	vault, list := r.CurrentVault(), frame.NewList(r, "Filter by name", "name")
	req := &hizov1.FindSecretsRequest{
		Vault: vault, Text: list.Query, Filter: list.Filter, Sort: list.Sort, Descending: list.Descending,
		Offset: uint32(list.Offset), Limit: frame.PageSize, CountLimit: countOnUpdate,
	}
	if strings.Contains(r.Header.Get("Accept"), "text/html") {
		req.CountLimit = countOnLoad
	}
	found, err := hizov1.NewOverviewServiceClient(r.Conn).FindSecrets(r.Ctx, req)
	if err != nil {
		return frame.Page{}, err
	}
	counts := found.GetCounts()
	view := listView{
		Viewer: r.Viewer, List: list, Vault: vault, Total: counts["all"], Listable: found.GetListable(),
		Writes:  r.HasRoleHere(writers...) && (vault == "" || found.GetListable()),
		Reviews: r.HasRoleHere(policy.SecurityEngineer, policy.Auditor),
	}
	list.Offset, list.Partial = int(found.GetOffset()), found.GetPartial()
	list.Total = int(counts[cmp.Or(list.Filter, "all")])
	list.AddFilter("", "All", int(view.Total))
	for _, f := range []struct {
		key, label string
		shown      bool
	}{
		{"failing", "Failing", view.Reviews}, {"expiring", "Expiring", true},
		{"no-rotation", "No rotation", view.Reviews}, {"unused", "Unused", true},
	} {
		if f.shown {
			list.AddFilter(f.key, f.label, int(counts[f.key]))
		}
	}
	for _, item := range found.GetItems() {
		view.Rows = append(view.Rows, newRow(r, item, view.Reviews))
	}
	commands := []string{"hizo search --kind secret"}
	if vault != "" {
		commands[0] = frame.Command("hizo secret list", vault)
	}
	return frame.Page{Title: "Secrets", Commands: commands, Data: view}, nil
}
