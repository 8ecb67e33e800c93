package pipelines

import (
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

type workloadRow struct {
	*hizov1.Identity
	ID, Vault string // ID is VAULT/NAME
	Pipeline  string // VAULT/NAME, or ""
	Bindings  []binding
}

type workloadsView struct {
	viewer
	Rows    []*workloadRow
	List    *frame.List
	Count   int
	Creates bool
}

var workloadTable = frame.Table[*workloadRow]{
	Placeholder: "Filter by name or claim", DefaultSort: "name",
	Text: func(w *workloadRow) string {
		words := []string{w.ID, w.Pipeline}
		for _, b := range w.Bindings {
			words = append(words, b.Issuer, b.Platform.Label, b.Summary())
		}
		return strings.Join(words, " ")
	},
	Filters: []frame.Filter[*workloadRow]{
		{Key: "disabled", Label: "Disabled", Match: func(w *workloadRow) bool { return w.Disabled }},
		{Key: "no-binding", Label: "No binding", Match: func(w *workloadRow) bool { return len(w.Bindings) == 0 }},
		{Key: "no-pipeline", Label: "No pipeline", Match: func(w *workloadRow) bool { return w.Pipeline == "" }},
	},
	Sorts: map[string]func(a, b *workloadRow) int{
		"name":     frame.By(func(w *workloadRow) string { return withoutVault(w.ID) }),
		"pipeline": frame.By(func(w *workloadRow) string { return withoutVault(w.Pipeline) }),
		"created":  frame.By(func(w *workloadRow) int64 { return w.CreatedUnix }),
	},
}

// listWorkloads returns workloads with their pipelines, but without their bindings.
func listWorkloads(r *frame.Request, vault string) (rows []*workloadRow, _ error) {
	workloads, err := frame.AllPages(func(after *string) (*hizov1.ListIdentitiesResponse, error) {
		return hizov1.NewIdentityServiceClient(r.Conn).ListWorkloads(r.Ctx,
			&hizov1.ListIdentitiesRequest{Vault: vault, After: after})
	}, (*hizov1.ListIdentitiesResponse).GetIdentities)
	if err != nil {
		return nil, err
	}
	pipelines, err := listPipelines(r, vault)
	runs := map[string]string{}
	for _, p := range pipelines {
		for _, runner := range p.Runners {
			runs[runner] = p.ID
		}
	}
	for _, w := range workloads {
		id := strings.TrimPrefix(w.Principal, "workload/")
		rows = append(rows, &workloadRow{Identity: w, ID: id, Vault: name.VaultOf(id), Pipeline: runs[w.Principal]})
	}
	return rows, err
}

// freeWorkloads returns the principals of a vault's enabled workloads that run no pipeline.
func freeWorkloads(r *frame.Request, vault string) (principals []string, _ error) {
	all, err := listWorkloads(r, vault)
	for _, w := range all {
		if !w.Disabled && w.Pipeline == "" {
			principals = append(principals, w.Principal)
		}
	}
	return principals, err
}

func loadWorkloads(r *frame.Request) (frame.Page, error) {
	all, err := listWorkloads(r, r.CurrentVault())
	if err != nil {
		return frame.Page{}, err
	}
	bindings, err := bindingsByWorkload(r, r.CurrentVault())
	for _, w := range all {
		w.Bindings = bindings[w.ID]
	}
	v := workloadsView{viewer: viewer{r.Viewer}, Count: len(all)}
	v.Creates = r.HasRoleHere(policy.SecurityEngineer)
	v.Rows, v.List = frame.Paginate(r, all, workloadTable)
	return frame.Page{Title: "Workloads", Data: v, Commands: []string{
		commandInVault("hizo workload list", r.CurrentVault()),
		commandInVault("hizo auth binding list", r.CurrentVault()),
	}}, err
}
