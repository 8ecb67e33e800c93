package outbound

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Go's resolver queries the name servers in order, and by default waits 5 s for each one that is
// down. It does so for every lookup and every search domain. This file therefore hedges lookups: if
// one takes longer than hedgeDelay, it continues while each name server is also queried separately.
// Lookups share no state, so a name whose own servers hang cannot affect other names.
const (
	hedgeDelay     = 500 * time.Millisecond
	maxNameServers = 3 // see resolv.conf(5)
)

var errOtherAttempt = errors.New("left to another attempt")

// Lookup returns the IP addresses of a host. A name server that is down delays it by 0.5 s, if
// another one knows the host.
func Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	return hedge(ctx, func(ctx context.Context, r *net.Resolver, claim func() bool) ([]netip.Addr, error) {
		found, err := r.LookupNetIP(ctx, "ip", host)
		if err == nil {
			claim()
		}
		return found, err
	})
}

// LookupHost is like Lookup, but returns the addresses as text.
func LookupHost(ctx context.Context, host string) (all []string, _ error) {
	found, err := Lookup(ctx, host)
	for _, ip := range found {
		all = append(all, ip.Unmap().String())
	}
	return all, err
}

// connect opens a TCP connection without a proxy. It resolves names as Lookup does. If check is not
// nil, it connects only to IP addresses for which check returns nil.
func connect(ctx context.Context, address string, check func(context.Context, netip.Addr) error) (net.Conn, error) {
	return hedge(ctx, func(ctx context.Context, r *net.Resolver, claim func() bool) (net.Conn, error) {
		control := func(ctx context.Context, _, resolved string, _ syscall.RawConn) error {
			if !claim() {
				return errOtherAttempt
			}
			if check == nil {
				return nil
			}
			at, err := netip.ParseAddrPort(resolved)
			if err != nil {
				return err
			}
			return check(ctx, at.Addr())
		}
		return (&net.Dialer{Resolver: r, ControlContext: control}).DialContext(ctx, "tcp", address)
	})
}

// hedge calls attempt with the default resolver and, after hedgeDelay, with one resolver for each
// name server. An attempt calls claim once it has resolved the name. claim returns true only for
// the first such attempt, whose result hedge returns. If the default resolver fails before any
// claim, hedge returns its error.
func hedge[T any](
	ctx context.Context, attempt func(ctx context.Context, r *net.Resolver, claim func() bool) (T, error),
) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		from  *net.Resolver
		value T
		err   error
	}
	results, usual := make(chan result, 1+maxNameServers), net.DefaultResolver
	var winner atomic.Pointer[net.Resolver]
	run := func(r *net.Resolver) {
		value, err := attempt(ctx, r, func() bool { return winner.CompareAndSwap(nil, r) || winner.Load() == r })
		if r == usual {
			winner.CompareAndSwap(nil, r)
		}
		results <- result{r, value, err}
	}
	go run(usual)
	defer time.AfterFunc(hedgeDelay, func() {
		if winner.Load() == nil {
			for _, r := range splitByServer(usual) {
				go run(r)
			}
		}
	}).Stop()
	for {
		if r := <-results; r.from == winner.Load() {
			return r.value, r.err
		}
	}
}

// splitByServer returns copies of a resolver that each query a different one of its name servers.
// Package net does not list the servers, so they are numbered in the order in which they are
// dialed.
func splitByServer(usual *net.Resolver) (all []*net.Resolver) {
	dial := usual.Dial
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	var mu sync.Mutex
	var servers []string
	number := func(server string) int {
		mu.Lock()
		defer mu.Unlock()
		if !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
		return slices.Index(servers, server)
	}
	for i := range maxNameServers {
		only := func(ctx context.Context, network, server string) (net.Conn, error) {
			if number(server) != i {
				return nil, errOtherAttempt
			}
			return dial(ctx, network, server)
		}
		all = append(all, &net.Resolver{PreferGo: usual.PreferGo, Dial: only})
	}
	return all
}

// directDialer lets package proxy reach a SOCKS proxy with connect.
type directDialer struct{ net.Dialer }

func (*directDialer) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return connect(ctx, address, nil)
}
