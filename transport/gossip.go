package transport

import (
	"bytes"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// GossipConfig configures a Gossip. ID, Keys, Label, CIDRs and Admit are required. Without a key,
// gossip messages would be unencrypted, and anyone could forge them.
type GossipConfig struct {
	ID       string
	BindAddr string         // host:port for UDP and TCP; port 0 selects a free port
	Keys     [][]byte       // gossip keys, 32 bytes each; the first key encrypts, and all keys decrypt
	Label    string         // the cluster ID; keeps clusters apart even if they use the same gossip key
	CIDRs    []netip.Prefix // networks from which members may connect
	Seeds    []string       // gossip addresses to try in addition to the members' addresses

	PeerAddr string // address of this node's peer port, advertised to the other nodes
	// Admit reports whether id is a cluster member. It must not block or call methods of Gossip.
	Admit  func(id string) bool
	Logger *slog.Logger

	tune func(*memberlist.Config) // lets tests shorten memberlist's intervals
}

// Gossip uses the memberlist library to distribute the members' peer addresses. Anyone with a
// gossip key can forge data about any node, so the addresses are only hints, and no decision
// depends on them. The methods must not be called concurrently.
type Gossip struct {
	cfg  GossipConfig
	log  *slog.Logger
	list *memberlist.Memberlist
	ring *memberlist.Keyring
	meta []byte

	// mu guards the `alive` map. Calling memberlist while holding mu can deadlock, because
	// memberlist's callbacks acquire mu under memberlist's own locks.
	mu sync.Mutex
	// alive maps the IDs of the other live nodes to their peer addresses. The address is "" if the
	// node's metadata has an unknown format.
	alive map[string]string
}

// ErrGossipKey means that a gossip key does not have the 32 bytes of an AES-256 key.
var ErrGossipKey = errors.New("gossip keys are 32 bytes")

// NewGossip opens the gossip port. Call Join to contact the other members. NewGossip returns
// ErrGossipKey for an invalid key, and ErrMeta for an invalid cfg.PeerAddr. (A valid address has at
// most 200 bytes of printable ASCII, without spaces.) It also fails if a required field is missing
// or the port cannot be opened.
func NewGossip(cfg GossipConfig) (*Gossip, error) {
	if cfg.ID == "" || cfg.Label == "" || cfg.Admit == nil || len(cfg.CIDRs) == 0 || len(cfg.Keys) == 0 {
		return nil, errors.New("gossip needs ID, Label, Keys, Admit and CIDRs (gossip.allow in the configuration)")
	}
	for _, key := range cfg.Keys {
		if len(key) != 32 {
			return nil, ErrGossipKey
		}
	}
	meta, err := encodeMeta(cfg.PeerAddr)
	if err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	ring, err := memberlist.NewKeyring(cfg.Keys[1:], cfg.Keys[0])
	if err != nil {
		return nil, fmt.Errorf("gossip keys: %w", err)
	}
	g := &Gossip{
		cfg: cfg, log: cfg.Logger.With("component", "gossip"), ring: ring, meta: meta, alive: make(map[string]string),
	}
	mc, err := g.memberlistConfig()
	if err != nil {
		return nil, err
	}
	if mc.Transport, err = listenForGossip(mc); err == nil {
		g.list, err = memberlist.Create(mc)
	}
	if err != nil {
		return nil, fmt.Errorf("start gossip on %s: %w", cfg.BindAddr, err)
	}
	return g, nil
}

func (g *Gossip) memberlistConfig() (*memberlist.Config, error) {
	mc := memberlist.DefaultLANConfig()
	mc.Name = g.cfg.ID
	mc.Label = g.cfg.Label
	mc.Keyring = g.ring
	mc.SecretKey = g.cfg.Keys[0]
	mc.GossipVerifyIncoming, mc.GossipVerifyOutgoing = true, true
	mc.DeadNodeReclaimTime = 30 * time.Second // time after which a dead node may rejoin from another address
	// Gossip.Join contacts nodes by address, without knowing their names
	mc.RequireNodeNames = false
	var err error
	if mc.BindAddr, mc.BindPort, err = splitAddr(g.cfg.BindAddr); err != nil {
		return nil, fmt.Errorf("gossip address: %w", err)
	}
	mc.AdvertisePort = mc.BindPort
	for _, p := range g.cfg.CIDRs {
		p = p.Masked()
		mc.CIDRsAllowed = append(mc.CIDRsAllowed, net.IPNet{
			IP:   p.Addr().AsSlice(),
			Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()),
		})
	}
	mc.Logger = log.New(newGossipLog(g.log), "", 0)
	d := delegate{g}
	mc.Delegate, mc.Events, mc.Alive, mc.Merge, mc.Conflict = d, d, d, d, d
	if g.cfg.tune != nil {
		g.cfg.tune(mc)
	}
	return mc, nil
}

func splitAddr(addr string) (string, int, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("port of %q: %w", addr, err)
	}
	return host, int(n), nil
}

// PeerAddrs returns the peer addresses that the other live members advertise, by ID.
func (g *Gossip) PeerAddrs() map[string]string {
	g.mu.Lock()
	all := maps.Clone(g.alive)
	g.mu.Unlock()
	maps.DeleteFunc(all, func(id, _ string) bool { return !g.cfg.Admit(id) })
	return all
}

// Join contacts the members at the given peer addresses, skipping those that gossip already knows.
// A member's gossip port is its peer port plus one. Join returns an error if an address is
// malformed or no contacted node responds.
func (g *Gossip) Join(peerAddrs []string) error {
	known := slices.Collect(maps.Values(g.PeerAddrs()))
	var missing []string
	for _, addr := range peerAddrs {
		if slices.Contains(known, addr) {
			continue
		}
		host, port, err := splitAddr(addr)
		if err != nil {
			return fmt.Errorf("member address %q: %w", addr, err)
		}
		missing = append(missing, net.JoinHostPort(host, strconv.Itoa(port+1)))
	}
	if len(missing) == 0 {
		return nil
	}
	if _, err := g.list.Join(append(missing, g.cfg.Seeds...)); err != nil {
		return fmt.Errorf("gossip join: %w", err)
	}
	return nil
}

// SetKeys replaces the gossip keys. The first key encrypts from now on, and all keys decrypt. The
// list must not be empty. SetKeys returns ErrGossipKey if a key is not 32 bytes long. In that case,
// any keys earlier in the list have already been added for decryption.
func (g *Gossip) SetKeys(keys [][]byte) error {
	for _, key := range keys {
		if len(key) != 32 {
			return ErrGossipKey
		}
		if err := g.ring.AddKey(slices.Clone(key)); err != nil {
			return fmt.Errorf("add a gossip key: %w", err)
		}
	}
	if err := g.ring.UseKey(keys[0]); err != nil {
		return fmt.Errorf("use a gossip key: %w", err)
	}
	for _, old := range slices.Clone(g.ring.GetKeys()) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			if err := g.ring.RemoveKey(old); err != nil {
				return fmt.Errorf("remove a gossip key: %w", err)
			}
		}
	}
	return nil
}

// Close stops gossip without notifying the other nodes. Their failure detectors eventually mark
// this node as dead. Close returns any error from memberlist's shutdown.
func (g *Gossip) Close() error { return g.list.Shutdown() }
