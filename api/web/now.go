package web

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) nowRoutes() {
	h.screen("/", screen{template: "now", load: loadNow, live: true})
	h.screen("/find", screen{template: "find", load: loadFind})
}

// nowPipelines is the number of pipelines that the start screen lists.
const nowPipelines = 12

type nowView struct {
	*hizov1.GetOverviewResponse
	Lines []nowLine
	// Looked is the time at which the overview was computed, in Unix seconds. It is rounded down to
	// the minute to avoid needless live updates.
	Looked      int64
	HasRole     bool
	Creates     bool // whether the user can create pipelines
	Pipelines   *hizov1.ListPipelinesResponse
	PipelineErr error
}

type nowLine struct {
	*hizov1.GetOverviewResponse_Item
	Label   string
	Address string // URL of the screen for this item; empty if there is only a CLI command for it
}

func loadNow(r *request) (page, error) {
	now, err := hizov1.NewOverviewServiceClient(r.conn).GetOverview(r.ctx, &hizov1.GetOverviewRequest{})
	if err != nil {
		return page{}, err
	}
	view := nowView{GetOverviewResponse: now, Looked: now.TimeUnix - now.TimeUnix%60}
	view.HasRole = len(r.me.GetRoles())+len(r.me.GetVaultRoles()) > 0
	view.Creates = r.hasRoleAnywhere("SecurityEngineer", "PipelineOwner")
	for _, item := range now.Items {
		view.Lines = append(view.Lines, nowLineOf(item))
	}
	if !r.live && slices.Contains(now.Checked, "pipeline") {
		view.Pipelines, view.PipelineErr = hizov1.NewPipelineServiceClient(r.conn).ListPipelines(r.ctx,
			&hizov1.ListPipelinesRequest{Limit: nowPipelines})
	}
	return page{Title: "Now", Question: "What needs attention?", Commands: []string{"hizo status"}, Data: view}, nil
}

func nowLineOf(item *hizov1.GetOverviewResponse_Item) nowLine {
	switch topic := hizov1.Condition(item.Kind).Topic(); topic {
	case "rotation":
		return nowLine{item, item.Name, link("/secret", "name", item.Name) + "#rotation"}
	case "secret":
		return nowLine{item, item.Name, link("/secret", "name", item.Name)}
	case "pipeline":
		return nowLine{item, item.Name, link("/pipeline", "name", item.Name)}
	case "denials":
		return nowLine{item, "Denials of " + item.Name, link("/log", "principal", item.Name, "show", "denied")}
	case "node":
		return nowLine{item, "Node " + item.Name, "/cluster"}
	case "cluster":
		return nowLine{item, "Cluster", "/cluster"}
	case "backup":
		return nowLine{item, strings.TrimSpace("Backups " + item.Name), "/cluster"}
	case "lease":
		return nowLine{item, "Lease of " + item.Name, ""}
	default:
		return nowLine{item, strings.TrimSpace(strings.ToUpper(topic[:1]) + topic[1:] + " " + item.Name), ""}
	}
}
