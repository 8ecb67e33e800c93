package pipelines

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// shownRunners is the number of workloads and users that a row names.
const shownRunners = 2

// state is the data of the template "pipelines-state", a badge.
type state struct{ Text, Tone, Icon string }

var (
	stateReady       = state{"Ready", "good", "ok"}
	stateFailing     = state{"Failing", "bad", "fail"}
	stateExpiring    = state{"Expiring", "warn", "clock"}
	stateNoVariables = state{Text: "No variables"}
	stateNoRunner    = state{Text: "Nobody may run it"}
)

type pipelineRow struct {
	*hizov1.ListPipelinesResponse_Item
	ID      string // VAULT/NAME
	State   state  // zero if unknown
	Problem string
}

// FirstRunners returns the workloads and users that the row names.
func (p *pipelineRow) FirstRunners() []string { return p.Runners[:min(len(p.Runners), shownRunners)] }

// MoreRunners returns the number of workloads and users that the row leaves out.
func (p *pipelineRow) MoreRunners() int { return max(len(p.Runners)-shownRunners, 0) }

// Command returns the command with which a user runs the pipeline.
func (p *pipelineRow) Command() string { return runCommand(p.ID) }

func runCommand(pipeline string) string {
	return frame.Command("hizo run --pipeline", pipeline, "--", "COMMAND")
}

type pipelinesView struct {
	viewer
	Rows    []*pipelineRow
	List    *frame.List
	Count   int
	Creates bool
	// OnlyRuns is true if the user has no role that shows pipelines, and so sees only those that
	// the user may run.
	OnlyRuns bool
}

var pipelineReaders = []string{policy.SecurityEngineer, policy.PipelineOwner, policy.Auditor}

var pipelineTable = frame.Table[*pipelineRow]{
	Placeholder: "Filter by name or workload", DefaultSort: "name",
	Text: func(p *pipelineRow) string { return p.ID + " " + strings.Join(p.Runners, " ") },
	Filters: []frame.Filter[*pipelineRow]{
		{Key: "failing", Label: "Failing", Match: func(p *pipelineRow) bool { return p.State == stateFailing }},
		{Key: "expiring", Label: "Expiring", Match: func(p *pipelineRow) bool { return p.State == stateExpiring }},
		{Key: "incomplete", Label: "Incomplete", Match: func(p *pipelineRow) bool {
			return p.State == stateNoVariables || p.State == stateNoRunner
		}},
	},
	Sorts: map[string]func(a, b *pipelineRow) int{
		"name":      frame.By(func(p *pipelineRow) string { return p.Name }),
		"status":    frame.By(func(p *pipelineRow) string { return p.State.Text }),
		"variables": frame.By(func(p *pipelineRow) uint32 { return p.Variables }),
		"created":   frame.By(func(p *pipelineRow) int64 { return p.CreatedUnix }),
	},
}

func listPipelines(r *frame.Request, vault string) (rows []*pipelineRow, _ error) {
	for req := (&hizov1.ListPipelinesRequest{Vault: vault}); ; req.After = rows[len(rows)-1].ID {
		page, err := hizov1.NewPipelineServiceClient(r.Conn).ListPipelines(r.Ctx, req)
		for _, p := range page.GetItems() {
			rows = append(rows, &pipelineRow{ListPipelinesResponse_Item: p, ID: p.Vault + "/" + p.Name})
		}
		if !page.GetMore() || len(page.GetItems()) == 0 {
			return rows, err
		}
	}
}

func loadPipelines(r *frame.Request) (frame.Page, error) {
	v := pipelinesView{viewer: viewer{r.Viewer}}
	v.Creates = r.HasRoleHere(policy.SecurityEngineer, policy.PipelineOwner)
	v.OnlyRuns = !r.HasRoleHere(pipelineReaders...)
	all, err := listPipelines(r, r.CurrentVault())
	if err != nil && (!v.OnlyRuns || !frame.IsDenied(err)) {
		return frame.Page{}, err
	}
	table := pipelineTable
	if v.OnlyRuns {
		table.Filters = nil
	} else if err := setStates(r, all); err != nil {
		return frame.Page{}, err
	}
	v.Count = len(all)
	v.Rows, v.List = frame.Paginate(r, all, table)
	return frame.Page{
		Title: "Pipelines", Data: v, Commands: []string{commandInVault("hizo pipeline list", r.CurrentVault())},
	}, nil
}

// setStates takes the state of each pipeline from the overview, which needs one call for all.
func setStates(r *frame.Request, rows []*pipelineRow) error {
	overview, err := hizov1.NewOverviewServiceClient(r.Conn).GetOverview(r.Ctx, &hizov1.GetOverviewRequest{})
	if err != nil && !frame.IsDenied(err) {
		return err
	}
	problems := map[string]*hizov1.GetOverviewResponse_Item{}
	for _, item := range overview.GetItems() {
		if strings.HasPrefix(item.Kind, "pipeline.") && !problems[item.Name].GetFailing() {
			problems[item.Name] = item
		}
	}
	// The overview has at most 20 items of a kind. If it may have omitted a pipeline, the absence of
	// an item does not mean that a pipeline is ready.
	complete := slices.Contains(overview.GetChecked(), "pipeline") && (overview.GetOmitted() == 0 || len(problems) < 20)
	for _, p := range rows {
		problem := problems[p.ID]
		switch p.Problem = problem.GetText(); {
		case problem.GetFailing():
			p.State = stateFailing
		case problem != nil:
			p.State = stateExpiring
		case p.Variables == 0:
			p.State = stateNoVariables
		case len(p.Runners) == 0:
			p.State = stateNoRunner
		case complete && r.HasRoleIn(p.Vault, pipelineReaders...):
			p.State = stateReady
		}
	}
	return nil
}
