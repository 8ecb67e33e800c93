package cluster

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type statusCmd struct{}

// Run queries every node. It shows the cluster's state as the leader reports it. If there is no
// leader, it uses the node with the highest applied Raft index.
func (statusCmd) Run(s *cli.Session) error {
	nodes, err := s.QueryNodes(s.Ctx)
	if err != nil {
		return err
	}
	best := bestStatus(nodes)
	if best == nil {
		return nodes[0].Err
	}
	t := cli.Table{Rows: [][]string{
		{"cluster", best.GetClusterName() + " " + best.GetClusterId()},
		{"initialized", cli.YesNo(best.GetInitialized())},
		{"sealed", sealedText(best)},
		{"leader", strings.TrimSpace(cli.OrDash(best.GetLeaderId()) + " " + best.GetLeaderAddr())},
		{"cluster time", cli.FormatTimeMilli(best.GetClusterTimeUnixMs())},
	}}
	if best.GetLevel() > 0 { // the cluster's feature level is returned only to authenticated clients
		t.Add("level", fmt.Sprint(best.GetLevel()))
	}
	for _, w := range best.GetWarnings() {
		t.Add("warning", w)
	}
	if s.Flags.Format == "table" {
		if err := s.ShowTable(t); err != nil {
			return err
		}
		fmt.Fprintln(s.Stdout)
		return s.ShowTable(nodeTable(nodes))
	}
	return showStatusJSON(s, best, nodes)
}

// bestStatus returns the most authoritative response. It prefers the leader, then nodes that know a
// leader, then the node with the highest applied index.
func bestStatus(nodes []cli.NodeStatus) (best *hizov1.StatusResponse) {
	rank := func(st *hizov1.StatusResponse) uint64 {
		r := st.GetAppliedIndex() &^ (3 << 62)
		if st.GetLeaderId() != "" {
			r |= 1 << 62
		}
		if st.GetRole() == "leader" {
			r |= 1 << 63
		}
		return r
	}
	for _, n := range nodes {
		if n.Err == nil && (best == nil || rank(n.Status) > rank(best)) {
			best = n.Status
		}
	}
	return best
}

// sealedText describes whether a node is sealed and, if so, how many unseal shares the key holders
// have entered.
func sealedText(st *hizov1.StatusResponse) string {
	switch {
	case !st.GetSealed():
		return "no"
	case st.GetSealFlag():
		return fmt.Sprintf("yes, by command (%d of %d shares entered)", st.GetUnsealHave(), st.GetUnsealNeed())
	}
	return fmt.Sprintf("yes (%d of %d shares entered)", st.GetUnsealHave(), st.GetUnsealNeed())
}

func nodeTable(nodes []cli.NodeStatus) cli.Table {
	t := cli.Table{Head: []string{"NODE", "ADDRESS", "ROLE", "SEALED", "SEAL", "TERM", "APPLIED", "VERSION"}}
	for _, n := range nodes {
		if n.Err != nil {
			t.Add("?", n.Addr, "unreachable", "-", "-", "-", "-", "-")
			continue
		}
		st := n.Status
		t.Add(st.GetNodeId(), n.Addr, cli.OrDash(st.GetRole()), cli.YesNo(st.GetSealed()), cli.OrDash(st.GetSealKind()),
			fmt.Sprint(st.GetTerm()), fmt.Sprint(st.GetAppliedIndex()), cli.OrDash(st.GetVersion()))
	}
	return t
}

// showStatusJSON prints the most authoritative response, with the responses of all nodes added in
// the field "nodes".
func showStatusJSON(s *cli.Session, best *hizov1.StatusResponse, nodes []cli.NodeStatus) error {
	b, err := cli.MessageJSON(best)
	if err != nil {
		return err
	}
	type nodeResponse struct {
		Address string          `json:"address"`
		Error   string          `json:"error,omitempty"`
		Status  json.RawMessage `json:"status,omitempty"`
	}
	var all []nodeResponse
	for _, n := range nodes {
		a := nodeResponse{Address: n.Addr}
		if n.Err != nil {
			a.Error = n.Err.Error()
		} else if a.Status, err = cli.MessageJSON(n.Status); err != nil {
			return err
		}
		all = append(all, a)
	}
	list, err := cli.MarshalJSON(all)
	if err != nil {
		return err
	}
	joined := append(bytes.TrimSuffix(b, []byte("}")), `,"nodes":`...)
	return s.ShowJSON(append(append(joined, list...), '}'))
}
