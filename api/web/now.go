package web

import (
	"slices"

	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) nowRoutes() {
	h.screen("/", screen{template: "now", load: loadNow, live: true})
	h.screen("/find", screen{template: "find", load: loadFind})
}

// nowPipelines is the number of pipelines that the start screen lists.
const nowPipelines = 12

// nowTopics maps each kind of item in hizov1.GetOverviewResponse to its display name.
var nowTopics = map[string]string{
	"node": "nodes", "rotation": "rotations", "lease": "leases", "pipeline": "pipelines",
	"shares": "key holders' shares",
	"backup": "backups", "sink": "audit sinks", "denials": "denials",
}

type nowView struct {
	*hizov1.GetOverviewResponse
	Lines  []nowLine
	Topics []string
	// time of the overview in Unix seconds; rounded down to the minute to avoid needless live
	// updates
	Looked      int64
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
	for _, item := range now.Items {
		view.Lines = append(view.Lines, nowLineOf(item))
	}
	for _, kind := range now.Checked {
		view.Topics = append(view.Topics, nowTopics[kind])
	}
	if !r.live && slices.Contains(now.Checked, "pipeline") {
		view.Pipelines, view.PipelineErr = hizov1.NewPipelineServiceClient(r.conn).ListPipelines(r.ctx,
			&hizov1.ListPipelinesRequest{Limit: nowPipelines})
	}
	return page{Title: "Now", Question: "What needs attention?", Commands: []string{"hizo status"}, Data: view}, nil
}

func nowLineOf(item *hizov1.GetOverviewResponse_Item) nowLine {
	switch item.Kind {
	case "rotation":
		return nowLine{item, item.Name, link("/secret", "name", item.Name) + "#rotation"}
	case "pipeline":
		return nowLine{item, item.Name, link("/pipeline", "name", item.Name)}
	case "denials":
		return nowLine{item, "Denials of " + item.Name, link("/log", "principal", item.Name, "show", "denied")}
	case "node":
		return nowLine{item, "Node " + item.Name, "/cluster"}
	case "backup":
		return nowLine{item, "Backups", "/cluster"}
	case "lease":
		return nowLine{item, "Lease of " + item.Name, ""}
	case "shares":
		return nowLine{item, "Key holders' shares", ""}
	}
	return nowLine{item, "Change " + item.Name, ""}
}
