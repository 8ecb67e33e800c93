package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cmd/hizo/internal/cli"
)

type statusCmd struct{}

// nodeStatus is one node's response to a status request.
type nodeStatus struct {
	addr   string
	status *hizov1.StatusResponse
	err    error
}

// Run queries every node. It takes the cluster's state from the leader or, if there is no leader,
// from the node with the highest applied index.
func (statusCmd) Run(s *cli.Session) error {
	nodes, err := queryNodes(s)
	if err != nil {
		return err
	}
	best := bestStatus(nodes)
	if best == nil {
		return nodes[0].err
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

// queryNodes queries all nodes concurrently.
func queryNodes(s *cli.Session) ([]nodeStatus, error) {
	cfg, err := s.Config()
	if err != nil {
		return nil, err
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, 5*time.Second)
	cfg.Patience = time.Second
	path, err := s.TokenPath()
	if err != nil {
		return nil, err
	}
	cfg.Token = client.TokenFile(path)
	all, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer all.Close()
	nodes := make([]nodeStatus, len(all.Addrs()))
	done := make(chan struct{})
	for i, addr := range all.Addrs() {
		go func() {
			nodes[i] = queryNode(s.Ctx, all, cfg, addr)
			done <- struct{}{}
		}()
	}
	for range nodes {
		<-done
	}
	return nodes, nil
}

func queryNode(ctx context.Context, all *client.Client, cfg client.Config, addr string) nodeStatus {
	n := nodeStatus{addr: addr}
	one, err := all.Node(addr)
	if err != nil {
		n.err = err
		return n
	}
	defer one.Close()
	n.status, n.err = one.Cluster().Status(ctx, &hizov1.StatusRequest{})
	if client.IsReason(n.err, hizov1.ReasonUnauthenticated) || client.IsReason(n.err, hizov1.ReasonPermissionDenied) {
		// The token has expired or is not allowed to read the full status. Retry without a token to
		// get the status fields that are public.
		cfg.Token, cfg.Addrs = nil, []string{addr}
		public, err := client.New(cfg)
		if err != nil {
			n.err = err
			return n
		}
		defer public.Close()
		n.status, n.err = public.Cluster().Status(ctx, &hizov1.StatusRequest{})
	}
	return n
}

// bestStatus returns the most authoritative response. It prefers the leader, then nodes that know a
// leader, then the node with the highest applied index.
func bestStatus(nodes []nodeStatus) (best *hizov1.StatusResponse) {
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
		if n.err == nil && (best == nil || rank(n.status) > rank(best)) {
			best = n.status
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

func nodeTable(nodes []nodeStatus) cli.Table {
	t := cli.Table{Head: []string{"NODE", "ADDRESS", "ROLE", "SEALED", "SEAL", "TERM", "APPLIED", "VERSION"}}
	for _, n := range nodes {
		if n.err != nil {
			t.Add("?", n.addr, "unreachable", "-", "-", "-", "-", "-")
			continue
		}
		st := n.status
		t.Add(st.GetNodeId(), n.addr, cli.OrDash(st.GetRole()), cli.YesNo(st.GetSealed()), cli.OrDash(st.GetSealKind()),
			fmt.Sprint(st.GetTerm()), fmt.Sprint(st.GetAppliedIndex()), cli.OrDash(st.GetVersion()))
	}
	return t
}

// showStatusJSON prints the most authoritative response, with the responses of all nodes added in
// the field "nodes".
func showStatusJSON(s *cli.Session, best *hizov1.StatusResponse, nodes []nodeStatus) error {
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
		a := nodeResponse{Address: n.addr}
		if n.err != nil {
			a.Error = n.err.Error()
		} else if a.Status, err = cli.MessageJSON(n.status); err != nil {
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
