package overview

import (
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

type searchView struct {
	frame.Viewer
	*hizov1.FindResponse
	Text, Kind string
	Tabs       []frame.Link
	Results    []result
	Paged      bool
	Reviews    bool // whether the user can see all kinds of names, in some vault
}

type result struct{ Name, Kind, Icon, URL string }

func resultOf(item *hizov1.FindResponse_Item) result {
	kind, name := item.Kind, item.Name
	if kind == "identity" {
		kind, name, _ = strings.Cut(name, "/")
	}
	icons := map[string]string{"secret": "key", "pipeline": "pipe", "policy": "shield", "user": "user", "workload": "box"}
	return result{name, frame.Capitalize(kind), icons[kind], frame.URL("/"+kind, "name", name)}
}

func loadSearch(r *frame.Request) (frame.Page, error) {
	v := searchView{Viewer: r.Viewer, Text: r.Get("q"), Kind: r.Get("kind"), Paged: r.Get("after") != ""}
	var err error
	if v.FindResponse, err = hizov1.NewOverviewServiceClient(r.Conn).Find(r.Ctx,
		&hizov1.FindRequest{Text: v.Text, Kind: v.Kind, After: r.Get("after")}); err != nil {
		return frame.Page{}, err
	}
	for _, item := range v.Items {
		v.Results = append(v.Results, resultOf(item))
	}
	v.Reviews = r.HasRoleAnywhere(policy.SecurityEngineer, policy.Auditor)
	tab := func(kind, text string) {
		v.Tabs = append(v.Tabs, frame.Link{Text: text, URL: r.With("kind", kind, "after", ""), Current: kind == v.Kind})
	}
	tab("", "All")
	tab("secret", "Secrets")
	tab("pipeline", "Pipelines")
	if v.Reviews {
		tab("identity", "Identities")
	}
	if r.HasRole(policy.SecurityEngineer, policy.Auditor) {
		tab("policy", "Policies")
	}
	var args []string
	if v.Kind != "" {
		args = append(args, "--kind", v.Kind)
	}
	if strings.HasPrefix(v.Text, "-") {
		args = append(args, "--") // the search text may come from a link, and must not be parsed as a flag
	}
	if v.Text != "" {
		args = append(args, v.Text)
	}
	return frame.Page{Title: "Search", Commands: []string{frame.Command("hizo search", args...)}, Data: v}, nil
}
