// Package status implements `hizo status`, which lists what needs attention.
package status

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

// Cmd is `hizo status`.
type Cmd struct{}

// askNodesAfter is how long the command waits for the leader before it also asks each node.
const askNodesAfter = 2 * time.Second

// Run prints the cluster overview from the leader. If the cluster cannot provide the overview, Run
// prints the status that the individual nodes report, and exits with cli.ExitRejected.
func (Cmd) Run(s *cli.Session, cl *client.Client) error {
	ctx, cancel := context.WithCancel(s.Ctx)
	defer cancel()
	// If the leader has not responded after askNodesAfter, query each node. Cancel the request to
	// the leader only if the nodes report that the cluster cannot serve requests. A leader that is
	// merely slow gets the full timeout.
	outage := make(chan []cli.NodeStatus, 1)
	defer time.AfterFunc(askNodesAfter, func() {
		if nodes, err := s.QueryNodes(ctx); err == nil && clusterProblem(nodes) != nil {
			outage <- nodes
			cancel()
		}
	}).Stop()
	overview, err := cl.Overview().GetOverview(ctx, &hizov1.GetOverviewRequest{})
	if err == nil {
		return show(s, overview)
	}
	if s.Ctx.Err() != nil || ctx.Err() == nil && !client.IsOutage(err) {
		return err
	}
	var nodes []cli.NodeStatus
	select {
	case nodes = <-outage:
	default:
		nodes, _ = s.QueryNodes(s.Ctx) // without nodes, the result names err
	}
	if err := show(s, overviewOfNodes(nodes, err)); err != nil {
		return err
	}
	return &cli.ExitError{Code: cli.ExitRejected}
}

// clusterProblem returns the reason why the cluster cannot serve requests, according to the nodes
// that responded. It returns nil if their responses show no such reason.
func clusterProblem(nodes []cli.NodeStatus) *hizov1.GetOverviewResponse_Item {
	var members, leader, unsealed, sealFlag bool
	for _, n := range nodes {
		if st := n.Status; st.GetInitialized() {
			members, leader = true, leader || st.GetLeaderId() != ""
			unsealed, sealFlag = unsealed || !st.GetSealed(), sealFlag || st.GetSealFlag()
		}
	}
	const unseal = "hizo cluster unseal"
	switch {
	case !members:
		return nil
	case !leader:
		return hizov1.ClusterNoLeader.Failure("", "No reachable node knows a leader, so reads and writes fail. "+
			"Start or reconnect a majority of the voters. If they are lost, follow docs/operate/disaster-recovery.md.", "hizo cluster status")
	case unsealed:
		return nil
	case sealFlag:
		return hizov1.ClusterSealed.Failure("", "An operator sealed the cluster. Key holders have to unseal it.", unseal)
	case slices.ContainsFunc(nodes, func(n cli.NodeStatus) bool { return n.Status.GetRole() == "leader" }):
		return hizov1.ClusterSealed.Failure("",
			"The cluster is sealed. If the nodes do not unseal each other, key holders have to unseal it.", unseal)
	}
	return nil
}

// overviewOfNodes builds an overview from the status responses of the individual nodes. It is the
// fallback for a failed GetOverview RPC, and `cause` is that RPC's error.
func overviewOfNodes(nodes []cli.NodeStatus, cause error) *hizov1.GetOverviewResponse {
	const status = "hizo cluster status"
	out := &hizov1.GetOverviewResponse{Unavailable: []string{"all"}, TimeUnix: time.Now().Unix()}
	add := func(item *hizov1.GetOverviewResponse_Item) {
		if !slices.ContainsFunc(out.Items, func(have *hizov1.GetOverviewResponse_Item) bool {
			return have.GetKind() == item.GetKind() && have.GetName() == item.GetName()
		}) {
			out.Items = append(out.Items, item)
		}
	}
	if problem := clusterProblem(nodes); problem != nil {
		add(problem)
	} else {
		add(hizov1.ClusterUnavailable.Failure("", "The cluster does not serve requests: "+cause.Error(), status))
	}
	named := false // whether a node has named the voters that it cannot reach
	for _, n := range nodes {
		for _, item := range n.Status.GetProblems() {
			named = named || item.GetKind() == string(hizov1.NodeUnreachable)
			add(item)
		}
		if n.Status.GetInitialized() && n.Status.GetSealed() { // a sealed node cannot check a login
			add(hizov1.NodeSealed.Failure(n.Status.GetNodeId(), "The node is sealed, and serves no requests.", status))
		}
	}
	for _, n := range nodes {
		if n.Err != nil && !named {
			add(hizov1.NodeUnreachable.Failure(n.Addr, "This client gets no status from the address.", status))
		}
	}
	return out
}

func show(s *cli.Session, overview *hizov1.GetOverviewResponse) error {
	t := cli.Table{Head: []string{"KIND", "NAME", "SINCE", "WHAT", "SEE"}}
	for _, item := range overview.GetItems() {
		t.Add(item.GetKind(), cli.OrDash(item.GetName()), cli.FormatTime(item.GetSinceUnix()), item.GetText(),
			item.GetCommand())
	}
	if n := overview.GetOmitted(); n > 0 {
		t.Add("-", "-", "-", fmt.Sprintf("At least %d more.", n), "-")
	}
	if s.Flags.Format != "table" || len(t.Rows) > 0 {
		if err := s.Show(overview, t); err != nil || s.Flags.Format != "table" {
			return err
		}
	}
	unavailable, hidden := overview.GetUnavailable(), overview.GetHidden()
	switch {
	case len(t.Rows) > 0:
	case len(unavailable)+len(hidden) == 0:
		s.Note("Nothing needs attention.")
	case len(overview.GetChecked()) > 0:
		s.Note("No problems in: %s.", strings.Join(overview.GetChecked(), ", "))
	}
	if slices.Equal(unavailable, []string{"all"}) {
		s.Note("Nothing else could be checked just now.")
	} else if len(unavailable) > 0 {
		s.Note("Could not be checked completely just now: %s.", strings.Join(unavailable, ", "))
	}
	if len(hidden) > 0 {
		s.Note("Hidden from your roles: %s.", strings.Join(hidden, ", "))
	}
	return nil
}
