package cli

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// NodeStatus is one node's response to a status request.
type NodeStatus struct {
	Addr   string
	Status *hizov1.StatusResponse // nil if Err is set
	Err    error
}

// QueryNodes asks all configured addresses for their status concurrently. It needs no leader.
func (s *Session) QueryNodes(ctx context.Context) ([]NodeStatus, error) {
	cfg, err := s.Config()
	if err != nil {
		return nil, err
	}
	cfg.Timeout = cmp.Or(cfg.Timeout, 5*time.Second) // a short default, because every node is waited for
	cfg.Patience = time.Second
	path, err := s.TokenPath()
	if err != nil {
		return nil, err
	}
	if s.CheckSavedLogin() == nil { // nodes also report their status without a token
		cfg.Token = client.TokenFile(path)
	}
	all, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	defer all.Close()
	nodes := make([]NodeStatus, len(all.Addrs()))
	var queries sync.WaitGroup
	for i, addr := range all.Addrs() {
		queries.Go(func() { nodes[i] = queryNode(ctx, all, cfg, addr) })
	}
	queries.Wait()
	return nodes, nil
}

func queryNode(ctx context.Context, all *client.Client, cfg client.Config, addr string) NodeStatus {
	n := NodeStatus{Addr: addr}
	one, err := all.Node(addr)
	if err != nil {
		n.Err = err
		return n
	}
	defer one.Close()
	n.Status, n.Err = one.Cluster().Status(ctx, &hizov1.StatusRequest{})
	cause := n.Err
	slow := client.IsOutage(cause) && !client.IsReason(cause, client.ReasonUnreachable) && ctx.Err() == nil
	if slow || client.IsReason(cause, hizov1.ReasonUnauthenticated) ||
		client.IsReason(cause, hizov1.ReasonPermissionDenied) {
		// The token has expired or is not allowed to read the full status, or the leader could not
		// commit the call's audit record in time. Retry without a token to get the status fields
		// that are public, which need no audit record.
		cfg.Token, cfg.Addrs = nil, []string{addr}
		public, err := client.New(cfg)
		if err != nil {
			n.Err = err
			return n
		}
		defer public.Close()
		n.Status, n.Err = public.Cluster().Status(ctx, &hizov1.StatusRequest{})
		if slow && n.Err == nil {
			n.Status.Warnings = append(n.Status.Warnings,
				n.Status.GetNodeId()+" is up, but did not return its full status: "+cause.Error())
		}
	}
	return n
}
