package cluster

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/crypto/keyring"
)

// Gossip spreads the members' addresses. An address from gossip is only a hint. It counts when the member has proven its key
// there.
type Gossip interface {
	SetKeys(keys [][]byte) error // the first one sends, all are understood
	Join(peerAddrs []string) error
	PeerAddrs() map[string]string // of members that are alive, by id, as they say themselves
	Close() error
}

// GossipConfig configures gossip.
type GossipConfig struct {
	ID       string
	PeerAddr string               // where other nodes reach the peer port
	Label    string               // names the cluster
	Keys     [][]byte             // 32 bytes each, the one that sends first
	Admit    func(id string) bool // is this a member
}

// StartGossip starts gossip. The program provides it, because it knows the addresses and networks from its configuration.
type StartGossip func(GossipConfig) (Gossip, error)

const (
	gossipFile  = "gossip"
	gossipEvery = 2 * time.Second
)

// gossiper gossips for a node. Its own goroutine owns all fields but hints.
type gossiper struct {
	*common
	keys    *KeyManager
	running Gossip             // nil: there was no key yet
	using   [][]byte           // keys of running
	file    sealFile[[][]byte] // the keys, for when this node is sealed

	hints atomic.Pointer[map[string]string] // peer addresses that gossip shows, by member
}

// hint is the address at which gossip shows a member, or "".
func (g *gossiper) hint(id string) string {
	if hints := g.hints.Load(); hints != nil {
		return (*hints)[id]
	}
	return ""
}

func (g *gossiper) loop() {
	if g.cfg.Gossip == nil {
		return
	}
	defer func() {
		if g.running != nil {
			_ = g.running.Close()
		}
	}()
	tick := time.NewTicker(gossipEvery)
	defer tick.Stop()
	told := ""
	for {
		if err := g.step(); err == nil {
			told = ""
		} else if text := err.Error(); text != told { // logged once: a member may be down for long
			told = text
			g.log.Info("gossip does not reach everybody; trying again", "error", err)
		}
		select {
		case <-tick.C:
		case <-g.ctx.Done():
			return
		}
	}
}

func (g *gossiper) step() error {
	cl, ok := g.store.Cluster()
	if !ok {
		return nil
	}
	keys, err := g.newestKeys()
	if err != nil || len(keys) == 0 {
		return err
	}
	if g.running == nil {
		running, err := g.cfg.Gossip(GossipConfig{
			ID: g.cfg.ID, PeerAddr: g.cfg.AdvertisePeer, Label: fmt.Sprintf("hizo/%x", cl.ID), Keys: keys,
			Admit: func(id string) bool { _, ok := g.cfg.Directory.Peer(id); return ok },
		})
		if err != nil {
			return err
		}
		g.running, g.using = running, keys
	} else if !slices.EqualFunc(keys, g.using, slices.Equal[[]byte]) {
		if err := g.running.SetKeys(keys); err != nil {
			return err
		}
		g.using = keys
	}
	hints := g.running.PeerAddrs()
	g.hints.Store(&hints)
	var others []string
	for _, m := range g.store.Members() {
		if p, ok := g.cfg.Directory.Peer(m.ID); ok && m.ID != g.cfg.ID {
			others = append(others, p.Addr)
		}
	}
	if len(others) == 0 {
		return nil
	}
	return g.running.Join(others)
}

// newestKeys returns the newest gossip key and the one before it, which nodes that are behind still send with. A sealed node
// has them from its file, so that it is found too.
func (g *gossiper) newestKeys() ([][]byte, error) {
	ring := g.keys.ring.Load()
	if ring == nil {
		keys, _, err := g.file.load(g.ctx)
		return keys, err
	}
	var keys [][]byte
	newest := g.store.KeyGeneration(keyring.Gossip)
	for generation := newest; generation > 0 && newest-generation < 2; generation-- {
		key, err := ring.Derive(keyring.Gossip, generation, "memberlist", 32)
		if err != nil {
			return nil, err
		}
		keys = append(keys, key.Reveal())
	}
	if slices.EqualFunc(keys, g.using, slices.Equal[[]byte]) {
		return keys, nil
	}
	return keys, g.file.store(g.ctx, keys)
}
