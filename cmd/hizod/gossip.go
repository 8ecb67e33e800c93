package main

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/transport"
)

// gossipStarter returns the function that the node calls to start the gossip protocol. The listen
// address and the allowed networks come from cfg. The node passes in its ID, the encryption keys
// and a membership check.
func gossipStarter(cfg config.Gossip, log *slog.Logger) (cluster.StartGossip, error) {
	networks, err := gossipNetworks(cfg)
	if err != nil {
		return nil, err
	}
	return func(of cluster.GossipConfig) (cluster.Gossip, error) {
		g, err := transport.NewGossip(transport.GossipConfig{
			ID: of.ID, BindAddr: cfg.Listen, Keys: of.Keys, Label: of.Label, CIDRs: networks, Seeds: cfg.Seeds,
			PeerAddr: of.PeerAddr, Admit: of.Admit, Logger: log,
		})
		if err != nil {
			return nil, err
		}
		return g, nil
	}, nil
}

// gossipNetworks returns the networks from which gossip is accepted. If gossip listens on a
// non-loopback address, the configuration must list them.
func gossipNetworks(cfg config.Gossip) ([]netip.Prefix, error) {
	var list []netip.Prefix
	for _, s := range cfg.CIDRs {
		p, err := netip.ParsePrefix(s)
		if err != nil {
			return nil, fmt.Errorf("gossip.allowed_cidrs: %w", err)
		}
		list = append(list, p)
	}
	if len(list) > 0 {
		return list, nil
	}
	addr, err := netip.ParseAddrPort(cfg.Listen)
	if err != nil || !addr.Addr().IsLoopback() {
		return nil, errors.New("gossip.allowed_cidrs: missing; name the networks of the nodes, for example 10.1.0.0/16")
	}
	return []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")}, nil
}
