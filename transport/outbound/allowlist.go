package outbound

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/hizo/hizo/crypto/lazyregexp"
)

// Allowlist limits what the work for one vault can use outside the cluster. The zero value allows
// nothing. An entry has one of these forms:
//
//	10.7.0.0/16, 10.7.0.5  all ports at these addresses, under any host name
//	10.7.0.5:5432          one port at this address, under any host name
//	db.example:5432        one port under this name, at any address that is not local (see IsLocal)
//	command:NAME           a rotation command
//	audience:NAME          an audience of ID tokens
type Allowlist struct {
	Unrestricted bool     // allows everything
	Vault        string   // for error messages and the limit on concurrent requests
	Entries      []string // results of ParseEntry
}

// These prefixes mark the Allowlist entries that name a rotation command or an ID token audience
// instead of a network destination.
const (
	Command  = "command:"
	Audience = "audience:"
)

func isNetworkEntry(s string) bool {
	return !strings.HasPrefix(s, Command) && !strings.HasPrefix(s, Audience)
}

var (
	entryName = lazyregexp.New(`^[!-~]+$`)
	errEntry  = errors.New("write a network such as 10.7.0.0/16, an IP address, HOST:PORT, command:NAME or " +
		"audience:NAME, without wildcards")
)

// ParseEntry validates an entry of an Allowlist, and returns its canonical form.
func ParseEntry(text string) (string, error) {
	if !isNetworkEntry(text) {
		if _, name, _ := strings.Cut(text, ":"); !entryName().MatchString(name) || len(name) > 512 || name == "*" {
			return "", errEntry
		}
		return text, nil
	}
	if p, ok := parseNetwork(text); ok {
		if p.IsSingleIP() {
			return p.Addr().String(), nil
		}
		return p.String(), nil
	}
	host, digits, _ := net.SplitHostPort(strings.ToLower(text))
	port, err := strconv.ParseUint(digits, 10, 16)
	if err != nil || port == 0 {
		return "", errEntry
	}
	if ip, err := netip.ParseAddr(host); err == nil && ip.Zone() == "" {
		return netip.AddrPortFrom(ip.Unmap(), uint16(port)).String(), nil
	}
	entry := fmt.Sprint(host, ":", port)
	if len(host) > 253 || !hostName().MatchString(host) || !isNetworkEntry(entry) ||
		host != "localhost" && localName().MatchString(host) {
		return "", errEntry
	}
	return entry, nil
}

// parseNetwork parses a network or a single address.
func parseNetwork(text string) (netip.Prefix, bool) {
	if ip, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(ip.Unmap(), ip.Unmap().BitLen()), ip.Zone() == ""
	}
	p, err := netip.ParsePrefix(text)
	return p.Masked(), err == nil && !p.Addr().Is4In6()
}

var localNetworks = func() (all []netip.Prefix) {
	for _, text := range []string{
		"0.0.0.0/8", "::/128", // unspecified addresses, which reach the local host on Linux
		"127.0.0.0/8", "::1/128", // loopback
		"169.254.0.0/16", "fe80::/10", // link-local: most metadata services
		"fd00:ec2::/32", "100.100.100.200/32", "192.0.0.192/32", "168.63.129.16/32", // metadata services of AWS, Alibaba, Oracle and Azure
		"224.0.0.0/4", "ff00::/8", "255.255.255.255/32", // multicast and broadcast
		"64:ff9b::/96", "64:ff9b:1::/48", "2002::/16", "2001::/32", "::/96", // IPv4 embedded in IPv6 (NAT64, 6to4, Teredo), which can encode any of the above
	} {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}()

// IsLocal reports whether an address can reach the local host, the link-local network or a cloud
// metadata service.
func IsLocal(ip netip.Addr) bool {
	ip = ip.Unmap().WithZone("")
	return slices.ContainsFunc(localNetworks, func(p netip.Prefix) bool { return p.Contains(ip) })
}

// NotAllowedError means that a vault's Allowlist does not allow a destination.
type NotAllowedError struct {
	Vault   string
	Missing []string // results of ParseEntry; empty if no entry could allow the destination
	// Unresolved means that DNS failed for the Missing hosts, so a retry may succeed. It is false
	// for a host that does not exist, so that a team cannot find out which names do.
	Unresolved bool
}

// Error returns a message that includes the CLI command for adding the missing entries to the
// allowlist.
func (e *NotAllowedError) Error() string {
	if len(e.Missing) == 0 {
		return "the allowlist of vault " + e.Vault + " allows only valid host names, addresses and commands"
	}
	hosts := strings.Join(e.Missing, ", ")
	ask := fmt.Sprintf("ask a cluster-wide SecurityEngineer for `hizo vault delegate %s --allow %s`", e.Vault,
		strings.Join(e.Missing, " --allow "))
	if e.Unresolved {
		return fmt.Sprintf("the DNS lookup for %s failed, so the allowlist of vault %s cannot be checked: retry, or %s",
			hosts, e.Vault, ask)
	}
	return fmt.Sprintf("the allowlist of vault %s lacks %s: %s", e.Vault, hosts, ask)
}

// IsUnresolved reports whether err is a *NotAllowedError that a DNS failure has caused.
func IsUnresolved(err error) bool {
	e, ok := errors.AsType[*NotAllowedError](err)
	return ok && e.Unresolved
}

func (l Allowlist) lacks(destination string) *NotAllowedError {
	if entry, err := ParseEntry(destination); err == nil {
		return &NotAllowedError{Vault: l.Vault, Missing: []string{entry}}
	}
	return &NotAllowedError{Vault: l.Vault}
}

func (l Allowlist) has(destination string) bool {
	entry, err := ParseEntry(destination)
	return err == nil && slices.Contains(l.Entries, entry)
}

// hasServer reports whether the list has an entry for the server at address (HOST:PORT). Unlike the
// `has` method, it does not treat the entry "command:80" as port 80 on a host named "command".
func (l Allowlist) hasServer(address string) bool { return isNetworkEntry(address) && l.has(address) }

// checkIP checks whether the list allows a connection to ip, which is one of the IP addresses that
// address (HOST:PORT) resolves to.
func (l Allowlist) checkIP(address string, ip netip.Addr) error {
	if l.Unrestricted {
		return nil
	}
	ip = ip.Unmap().WithZone("")
	host, port, _ := net.SplitHostPort(address)
	resolved := net.JoinHostPort(ip.String(), port)
	switch {
	case l.has(resolved), slices.ContainsFunc(l.Entries, func(entry string) bool {
		p, ok := parseNetwork(entry)
		return ok && p.Contains(ip)
	}):
		return nil
	case !l.hasServer(address):
		return l.lacks(address)
	// Reject a listed host name that resolves to a local address, except for localhost itself. The
	// vault's team may control the name's DNS records, and could point them at this host.
	case IsLocal(ip) && !(ip.IsLoopback() && strings.EqualFold(host, "localhost")):
		return l.lacks(resolved)
	}
	return nil
}

// mayAllow reports whether the list could allow address (HOST:PORT), depending on the IP address
// that the host resolves to. If it returns false, the caller skips the DNS lookup.
func (l Allowlist) mayAllow(address string) bool {
	_, port, _ := net.SplitHostPort(address)
	return l.Unrestricted || l.hasServer(address) || slices.ContainsFunc(l.Entries, func(entry string) bool {
		_, isNetwork := parseNetwork(entry)
		at, err := netip.ParseAddrPort(entry)
		return isNetwork || err == nil && strconv.Itoa(int(at.Port())) == port
	})
}

// resolve looks up the host of address (HOST:PORT), and returns the first IP address that the list
// allows, in the form IP:PORT.
func (l Allowlist) resolve(ctx context.Context, address string) (string, error) {
	denied := l.lacks(address)
	if host, port, err := net.SplitHostPort(address); err == nil && l.mayAllow(address) {
		found, err := lookup(ctx, host)
		denied.Unresolved = err != nil && denied.Missing != nil // the text of err names the name server
		for _, ip := range found {
			if l.checkIP(address, ip) == nil {
				return net.JoinHostPort(ip.Unmap().String(), port), nil
			}
		}
	}
	return "", denied
}

// Check returns nil if the list allows all destinations, and a *NotAllowedError otherwise. Each
// destination is HOST:PORT, command:NAME or audience:NAME. If a host is not listed by name, Check
// resolves it, with a timeout of 3 s. DNS results can change, so Dial checks each connection again.
func (l Allowlist) Check(ctx context.Context, destinations ...string) error {
	var missing, unresolved []string
	for _, d := range destinations {
		if l.Unrestricted || l.has(d) {
			continue
		}
		list := &missing
		if isNetworkEntry(d) {
			if _, err := l.resolve(ctx, d); err == nil {
				continue
			} else if IsUnresolved(err) {
				list = &unresolved
			}
		}
		entry, err := ParseEntry(d)
		if err != nil {
			return &NotAllowedError{Vault: l.Vault}
		}
		*list = append(*list, entry)
	}
	denied := &NotAllowedError{Vault: l.Vault, Missing: missing}
	if missing == nil {
		denied.Missing, denied.Unresolved = unresolved, true
	}
	if denied.Missing == nil {
		return nil
	}
	slices.Sort(denied.Missing)
	denied.Missing = slices.Compact(denied.Missing)
	return denied
}

type allowlistKey struct{}

// WithAllowlist returns a context in which Dial, Guarded and Transport open only the connections
// that l allows. l replaces any list that ctx already has. Do not use one Transport with different
// lists if Config.KeepAlive is set. It would reuse connections without checking them against the
// current list.
func WithAllowlist(ctx context.Context, l Allowlist) context.Context {
	return context.WithValue(ctx, allowlistKey{}, l)
}

// AllowlistOf returns the list from WithAllowlist, or an unrestricted list if there is none.
func AllowlistOf(ctx context.Context) Allowlist {
	if l, ok := ctx.Value(allowlistKey{}).(Allowlist); ok {
		return l
	}
	return Allowlist{Unrestricted: true}
}

// MaxDestinations is the maximum number of servers in one rotation or lease role of a delegated
// vault. The limit exists because each connection can use a few MiB of the leader's memory.
const MaxDestinations = 32
