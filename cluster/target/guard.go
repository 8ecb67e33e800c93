package target

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// Users who configure a rotation choose where a node sends requests. A node can reach addresses
// that those users cannot: the node itself, link-local addresses, cloud metadata services and the
// cluster members. Guard blocks these addresses. See outbound.Guarded for DNS rebinding and forward
// proxies.

// Guard protects against server-side request forgery (SSRF). The zero Guard blocks the local host,
// link-local addresses and cloud metadata services.
type Guard struct {
	Allow   []netip.Prefix  // networks that are allowed although they are blocked by default
	Cluster func() []string // returns the host names or IP addresses of the cluster members
}

var errBlocked = errors.New("rejected by this node")

// Dial is an outbound.DialFunc that connects only to addresses that the guard allows.
func (g Guard) Dial(ctx context.Context, route outbound.Route, address string) (net.Conn, error) {
	return outbound.Guarded(g.check)(ctx, route, address)
}

func (g Guard) check(ctx context.Context, a netip.Addr) error {
	a = a.Unmap().WithZone("")
	within := func(p netip.Prefix) bool { return p.Contains(a) }
	switch {
	case slices.ContainsFunc(g.Allow, within):
		return nil
	case outbound.IsLocal(a):
		return fmt.Errorf("%w: %s is this host, its link or a metadata service", errBlocked, a)
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("%w: this host does not tell its addresses: %v", errBlocked, err)
	}
	for _, o := range own {
		if p, err := netip.ParsePrefix(o.String()); err == nil && p.Addr().Unmap() == a {
			return fmt.Errorf("%w: %s is this host", errBlocked, a)
		}
	}
	if g.Cluster == nil {
		return nil
	}
	hosts := g.Cluster()
	members := make([][]netip.Addr, len(hosts))
	var lookups sync.WaitGroup
	for i, host := range hosts {
		lookups.Go(func() { members[i] = resolveMember(ctx, host, outbound.Lookup) })
	}
	lookups.Wait()
	if slices.ContainsFunc(slices.Concat(members...), func(m netip.Addr) bool { return m.Unmap() == a }) {
		return fmt.Errorf("%w: %s is a member of the cluster", errBlocked, a)
	}
	return nil
}

// memberAddrs holds the last IP addresses of each member, by host name.
var memberAddrs sync.Map

// WatchMembers resolves the members' hosts every 10 s until ctx is done. Every node must run it, so
// that its guards know recent addresses if it becomes the leader while DNS fails.
func WatchMembers(ctx context.Context, hosts func() []string) {
	for ctx.Err() == nil {
		round, cancel := context.WithTimeout(ctx, 10*time.Second)
		for _, host := range hosts() {
			go func() {
				if found, err := outbound.Lookup(round, host); err == nil {
					memberAddrs.Store(host, found)
				}
			}()
		}
		<-round.Done()
		cancel()
	}
}

// resolveMember returns the IP addresses of a member's host. If DNS fails or takes over a second,
// it returns the last known ones, so that a destination that needs no DNS stays reachable.
func resolveMember(
	ctx context.Context, host string, lookup func(ctx context.Context, host string) ([]netip.Addr, error),
) []netip.Addr {
	stored, _ := memberAddrs.Load(host)
	last, known := stored.([]netip.Addr)
	if known {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
	}
	found, err := lookup(ctx, host)
	if err != nil {
		return last
	}
	memberAddrs.Store(host, found)
	return found
}

// GuardedDialer returns a dialer that is protected by a Guard. The `allow` and `members` arguments
// become Guard.Allow and Guard.Cluster. The `setting` argument is the configuration key that error
// messages tell the user to change.
func GuardedDialer(allow []netip.Prefix, members func() []string, setting string) outbound.DialFunc {
	g := Guard{Allow: allow, Cluster: members}
	return outbound.Guarded(func(ctx context.Context, a netip.Addr) error {
		if err := g.check(ctx, a); err != nil {
			return fmt.Errorf("%w; %s in the node's configuration can allow it", err, setting)
		}
		return nil
	})
}

// CheckURL returns an error if the URL's host is a blocked IP address. Host names are checked
// later, when they are dialed.
func (g Guard) CheckURL(u *url.URL) error {
	if a, err := netip.ParseAddr(u.Hostname()); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if err := g.check(ctx, a); err != nil {
			return fmt.Errorf("option url: %w; rotation.webhook_allow in the node's configuration can allow it", err)
		}
	}
	return nil
}

// Transport returns an HTTP transport that connects only to addresses that the guard allows. If
// roots is nil, it trusts the system's CAs.
func (g Guard) Transport(roots *x509.CertPool, serverName string) *outbound.Transport {
	return outbound.New(outbound.Config{
		TLS:  &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: serverName},
		Dial: g.Dial, MaxBody: 256 << 10,
	})
}

// HTTPError describes a failed request to the given URL, without including any text that the server
// sent.
func (s Step) HTTPError(ctx context.Context, u *url.URL, err error) error {
	port := 443
	if p, err := net.LookupPort("tcp", u.Port()); err == nil && u.Port() != "" {
		port = p
	}
	if errors.Is(err, errBlocked) {
		// Return a transient error, so that the rotation resumes once the URL or the node's
		// configuration is fixed.
		return s.Transient(nil,
			"%s has an address that this node does not send requests to; rotation.webhook_allow in the node's configuration can allow it", u.Host)
	}
	return s.NetworkError(ctx, Address{Host: u.Hostname(), Port: port}, err)
}
