package main

import (
	"log/slog"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/transport"
)

// gossipStarter returns the function that the node calls to start the gossip protocol. The listen
// address and the allowed networks come from cfg. The node passes in its ID, the encryption keys
// and a membership check.
func gossipStarter(cfg config.Gossip, log *slog.Logger) cluster.StartGossip {
	return func(of cluster.GossipConfig) (cluster.Gossip, error) {
		g, err := transport.NewGossip(transport.GossipConfig{
			ID: of.ID, BindAddr: cfg.Listen, Keys: of.Keys, Label: of.Label, CIDRs: cfg.CIDRs.Prefixes(),
			Seeds: cfg.Seeds, PeerAddr: of.PeerAddr, Admit: of.Admit, Logger: log,
		})
		if err != nil {
			return nil, err
		}
		return g, nil
	}
}
