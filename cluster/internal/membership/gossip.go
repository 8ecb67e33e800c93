package membership

import (
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

const gossipInterval = 2 * time.Second

// Gossiper runs the gossip protocol for a node. Only the goroutine that calls Run may use its
// fields, except for the hints field.
type Gossiper struct {
	replica *replica.Replica
	cfg     replica.Config
	log     *slog.Logger
	store   *fsm.Store

	keys        *keys.Manager
	running     replica.Gossip               // running gossip instance; nil until a gossip key is available
	currentKeys [][]byte                     // keys that the running instance uses
	file        replica.SealedFile[[][]byte] // on-disk copy of the gossip keys, for use while sealed

	hints atomic.Pointer[map[string]string] // peer addresses from gossip, by member
}

// hint returns a member's address according to gossip, or "".
func (g *Gossiper) hint(id string) string {
	if hints := g.hints.Load(); hints != nil {
		return (*hints)[id]
	}
	return ""
}

// IsMissing reports whether gossip is running and does not show the member as alive.
func (g *Gossiper) IsMissing(id string) bool {
	hints := g.hints.Load()
	return hints != nil && (*hints)[id] == ""
}

// Run gossips until the node closes. It returns immediately if gossip is not configured.
func (g *Gossiper) Run() {
	if g.cfg.Gossip == nil {
		return
	}
	defer func() {
		if g.running != nil {
			_ = g.running.Close()
		}
	}()
	tick := time.NewTicker(gossipInterval)
	defer tick.Stop()
	lastLogged := ""
	for {
		if err := g.step(); err == nil {
			lastLogged = ""
		} else if text := err.Error(); text != lastLogged { // log each error once, because a member may be down for a long time
			lastLogged = text
			g.log.Info("gossip does not reach everybody; trying again", "error", err)
		}
		select {
		case <-tick.C:
		case <-g.replica.Ctx.Done():
			return
		}
	}
}

func (g *Gossiper) step() error {
	cl, ok := g.store.Cluster()
	if !ok {
		return nil
	}
	keys, err := g.newestKeys()
	if err != nil || len(keys) == 0 {
		return err
	}
	if g.running == nil {
		running, err := g.cfg.Gossip(replica.GossipConfig{
			ID: g.cfg.ID, PeerAddr: g.cfg.AdvertisePeer, Label: fmt.Sprintf("hizo/%x", cl.ID), Keys: keys,
			Admit: func(id string) bool { _, ok := g.cfg.Directory.Peer(id); return ok },
		})
		if err != nil {
			return err
		}
		g.running, g.currentKeys = running, keys
	} else if !slices.EqualFunc(keys, g.currentKeys, slices.Equal[[]byte]) {
		if err := g.running.SetKeys(keys); err != nil {
			return err
		}
		g.currentKeys = keys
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
	// Join resolves host names and cannot be canceled. Shutdown must not wait for a hung DNS server.
	done := make(chan error, 1)
	go func(running replica.Gossip) { done <- running.Join(others) }(g.running)
	select {
	case err := <-done:
		return err
	case <-g.replica.Ctx.Done():
		return nil
	}
}

// newestKeys returns the current and the previous gossip encryption key. A sealed node has no
// keyring, so it reads the keys from a local file in order to keep gossiping.
func (g *Gossiper) newestKeys() ([][]byte, error) {
	ring, err := g.keys.Keyring()
	if err != nil { // this node is sealed
		keys, _, err := g.file.Load(g.replica.Ctx)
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
	if slices.EqualFunc(keys, g.currentKeys, slices.Equal[[]byte]) {
		return keys, nil
	}
	return keys, g.file.Store(g.replica.Ctx, keys)
}
