package main

import (
	"io"
	"net"
	"sync/atomic"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api/apitest"
)

// oneConnection implements the script command `one-connection ARGS`. The command runs hizo, which
// must succeed using a single connection to the leader.
func oneConnection(c *apitest.Cluster) func(*testscript.TestScript, bool, []string) {
	return func(ts *testscript.TestScript, _ bool, args []string) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		ts.Check(err)
		defer l.Close()
		leader := c.Addr(c.Leader().ID)
		var count atomic.Int32
		go func() {
			for from, err := l.Accept(); err == nil; from, err = l.Accept() {
				count.Add(1)
				go passOn(from, leader)
			}
		}()
		ts.Check(ts.Exec("hizo", append([]string{"--addrs", l.Addr().String()}, args...)...))
		if n := count.Load(); n != 1 {
			ts.Fatalf("%d connections", n)
		}
	}
}

func passOn(from net.Conn, addr string) {
	defer from.Close()
	to, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer to.Close()
	go func() { _, _ = io.Copy(from, to) }()
	_, _ = io.Copy(to, from)
}
