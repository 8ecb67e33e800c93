package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync/atomic"
	"syscall"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
)

// webAddr returns the address at which the node with the given number serves the web UI.
func (p *clusterPlan) webAddr(number int) string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.WebPort+number))
}

// startLoadBalancer runs a minimal load balancer until ctx is done, so that the web UI has one
// address that survives node failures.
func (p *clusterPlan) startLoadBalancer(ctx context.Context) error {
	var last atomic.Int64 // index of the node that accepted the last connection
	pass := func(browser net.Conn) {
		defer browser.Close()
		first := int(last.Load())
		for i := range p.Nodes {
			at := (first + i) % len(p.Nodes)
			node, err := net.Dial("tcp", p.webAddr(p.Nodes[at].Number))
			if err != nil {
				continue
			}
			last.Store(int64(at))
			go func() {
				defer node.Close()
				_, _ = io.Copy(node, browser)
			}()
			_, _ = io.Copy(browser, node)
			return
		}
	}
	// Listen on both loopback addresses, because browsers may use either for localhost. Otherwise
	// another program could listen on the unused address and steal the one-time login code.
	for _, host := range []string{"127.0.0.1", "::1"} {
		l, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(p.WebPort)))
		if host == "::1" && err != nil && !errors.Is(err, syscall.EADDRINUSE) {
			continue // this machine has no IPv6
		} else if err != nil {
			return fmt.Errorf("the web UI: %w: stop the program that uses the port, or use another --dir", err)
		}
		context.AfterFunc(ctx, func() { _ = l.Close() })
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				go pass(conn)
			}
		}()
	}
	return nil
}

// webLink returns the URL of the web UI, with a one-time code that logs in adminUser. If the code
// can't be created, webLink returns the plain URL, where the user can log in with the password.
func (c *localCluster) webLink(ctx context.Context) string {
	page := fmt.Sprintf("http://localhost:%d/", c.dir.plan.WebPort)
	code := auth.NewToken(auth.LinkCode)
	hash := code.Hash()
	if _, err := c.client.Passkeys().CreateLink(ctx, &hizov1.CreateLinkRequest{
		User: adminUser, CodeHash: hash[:], Login: true, Passkey: true,
	}); err != nil {
		c.out.warn("could not create a login link: %v", err)
		return page
	}
	return page + "link#" + code.Reveal()
}
