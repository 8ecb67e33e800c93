package web

import (
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

// findScreens maps each kind of search result to the URL path of the screen that shows it.
var findScreens = map[string]string{"identity": "/identity", "pipeline": "/pipeline", "secret": "/secret"}

type findView struct {
	*hizov1.FindResponse
	Text, Kind string
	Kinds      []menuItem
	Screens    map[string]string
	Engineer   bool // in any vault
	Auditor    bool
}

func loadFind(r *request) (page, error) {
	text, kind := r.get("q"), r.get("kind")
	found, err := hizov1.NewOverviewServiceClient(r.conn).Find(r.ctx, &hizov1.FindRequest{
		Text: text, Kind: kind, After: r.get("after"),
	})
	view := findView{
		FindResponse: found, Text: text, Kind: kind, Screens: findScreens,
		Engineer: r.hasRoleAnywhere("SecurityEngineer"), Auditor: r.hasRole("Auditor"),
	}
	for _, k := range [][2]string{
		{"", "All"}, {"pipeline", "Pipelines"}, {"secret", "Secrets"}, {"identity", "Identities"},
	} {
		view.Kinds = append(view.Kinds, menuItem{k[1], link("/find", "q", text, "kind", k[0]), k[0] == kind})
	}
	var args []string
	if kind != "" {
		args = append(args, "--kind", kind)
	}
	if strings.HasPrefix(text, "-") {
		args = append(args, "--") // the search text may come from a link, and must not be parsed as a flag
	}
	if text != "" {
		args = append(args, text)
	}
	return page{
		Title: "Find", Question: "Where is it?", Commands: []string{command("hizo search", args...)}, Data: view,
	}, err
}
