package target

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
)

// People who set a rotation choose where a node sends requests. A node can reach addresses that these people cannot reach: the
// node itself, its neighbours on the link, the metadata services of clouds, and the members of the cluster. The guard refuses
// these. It checks the address that is about to be dialled. So it does not help an attacker if a name resolves to another
// address the second time.

// guarded are the networks that are refused unless the node's configuration allows them.
var guarded = func() []netip.Prefix {
	var all []netip.Prefix
	for _, text := range []string{
		"0.0.0.0/8", "::/128", // this host, on Linux
		"127.0.0.0/8", "::1/128", // loopback
		"169.254.0.0/16", "fe80::/10", // link-local: most metadata services
		"fd00:ec2::/32", "100.100.100.200/32", "192.0.0.192/32", "168.63.129.16/32", // metadata services of AWS, Alibaba, Oracle and Azure
		"224.0.0.0/4", "ff00::/8", "255.255.255.255/32", // multicast and broadcast
		"64:ff9b::/96", "64:ff9b:1::/48", "2002::/16", "2001::/32", "::/96", // IPv4 in IPv6 (NAT64, 6to4, Teredo), which can stand for any of the above
	} {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}()

// guard decides about addresses.
type guard struct {
	allow   []netip.Prefix
	cluster func() []string // hosts of the members, names or addresses
}

var errGuarded = errors.New("refused by this node")

// control is called by a dialler with each address before it connects.
func (g guard) control(ctx context.Context, _, address string, _ syscall.RawConn) error {
	where, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("%w: %v", errGuarded, err)
	}
	return g.check(ctx, where.Addr())
}

func (g guard) check(ctx context.Context, a netip.Addr) error {
	a = a.Unmap().WithZone("")
	within := func(p netip.Prefix) bool { return p.Contains(a) }
	switch {
	case slices.ContainsFunc(g.allow, within):
		return nil
	case slices.ContainsFunc(guarded, within):
		return fmt.Errorf("%w: %s is this host, its link or a metadata service", errGuarded, a)
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("%w: this host does not tell its addresses: %v", errGuarded, err)
	}
	for _, o := range own {
		if p, err := netip.ParsePrefix(o.String()); err == nil && p.Addr().Unmap() == a {
			return fmt.Errorf("%w: %s is this host", errGuarded, a)
		}
	}
	if g.cluster == nil {
		return nil
	}
	for _, host := range g.cluster() {
		addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		if err != nil {
			continue // a member whose name does not resolve is not at this address
		}
		for _, m := range addresses {
			if m.Unmap() == a {
				return fmt.Errorf("%w: %s is a member of the cluster", errGuarded, a)
			}
		}
	}
	return nil
}

// GuardedDialer returns a dialler that refuses what webhooks must not reach, except in the networks of allow. members gives the
// hosts of the cluster. setting is the key of the node's configuration that allow is from, for the error.
func GuardedDialer(allow []netip.Prefix, members func() []string, setting string) *net.Dialer {
	g := guard{allow: allow, cluster: members}
	return &net.Dialer{ControlContext: func(ctx context.Context, network, address string, c syscall.RawConn) error {
		if err := g.control(ctx, network, address, c); err != nil {
			return fmt.Errorf("%w; %s in the node's configuration can allow it", err, setting)
		}
		return nil
	}}
}
