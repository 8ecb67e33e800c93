package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

// The memory of a session is reserved only until its call returns.
func TestClosedSessionDoesNotWaitForItsServer(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateRotator(t, "rotator", "rotator-password")
	proxy := servertest.StartProxy(t, db.Port)
	defer proxy.Thaw()
	c, err := readOptions(proxy.Config(db.Config()))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	login := target.Login{Username: "rotator", Password: secret.Copy([]byte("rotator-password"))}
	s, err := openSession(ctx, target.Step{}, c.hosts[0], login, "test")
	if err != nil {
		t.Fatal(err)
	}
	frozen := proxy.Freeze(0)
	go func() { <-frozen; cancel() }()
	if s.exec(ctx, `SELECT 1`) == nil {
		t.Fatal("a frozen server has responded")
	}
	s.close()
	select {
	case <-s.conn.CleanupDone():
	case <-time.After(10 * time.Second): // the driver's own limit is 15 s
		t.Error("the driver still holds the session")
	}
}

// The login takes longer than a server may need before it is skipped, and the other server hangs.
func TestSlowPrimaryIsFound(t *testing.T) {
	t.Parallel()
	db := servertest.StartPostgres(t)
	db.CreateRotator(t, "rotator", "rotator-password")
	slow, hung := servertest.StartProxy(t, db.Port), servertest.StartProxy(t, db.Port)
	config := db.Config()
	config["host"] = fmt.Sprintf("%s:%d,%[1]s:%[3]d", servertest.Host, slow.Port, hung.Port)
	c, err := readOptions(config)
	if err != nil {
		t.Fatal(err)
	}
	hung.Freeze(0)
	slow.Freeze(0)
	defer time.AfterFunc(patience+time.Second/2, slow.Thaw).Stop()
	login := target.Login{Username: "rotator", Password: secret.Copy([]byte("rotator-password"))}
	connect := func(ctx context.Context, at server) (*session, error) {
		return openPrepared(ctx, target.Step{}, at, login, "test")
	}
	s, err := discover(t.Context(), target.Step{}, c.hosts, false, connect).firstPrimary()
	if err != nil {
		t.Fatal(err)
	}
	s.close()
}

// If one address of a name accepts the connection but not the login, the next address is tried.
func TestEachAddressOfANameIsTried(t *testing.T) {
	old := net.DefaultResolver
	defer func() { net.DefaultResolver = old }()
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go serveTwoAddresses(server)
		return client, nil
	}}
	var tried [2]atomic.Bool
	port := 0
	for i := range tried {
		l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.%d:%d", i+2, port))
		if err != nil {
			t.Skip(err) // macOS has only one loopback address
		}
		defer l.Close()
		port = l.Addr().(*net.TCPAddr).Port
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				tried[i].Store(true)
				_ = conn.Close()
			}
		}()
	}
	at := server{Address: target.Address{Host: "db.test.", Port: port}}
	_, err := openSession(t.Context(), target.Step{}, at, target.Login{Username: "rotator"}, "test")
	if !tried[0].Load() || !tried[1].Load() {
		t.Errorf("an address was not tried: %v", err)
	}
}

// serveTwoAddresses responds to one DNS query with 127.0.0.2 and 127.0.0.3.
func serveTwoAddresses(conn net.Conn) {
	defer conn.Close()
	var m dnsmessage.Message
	query := make([]byte, 512)
	if n, _ := conn.Read(query); n < 2 || m.Unpack(query[2:n]) != nil {
		return
	}
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	for i := byte(2); i <= 3 && m.Questions[0].Type == dnsmessage.TypeA; i++ {
		m.Answers = append(m.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Class: dnsmessage.ClassINET},
			Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, i}},
		})
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append([]byte{0, byte(len(response))}, response...))
}

// A server counts as down if its name does not exist, but not if the resolver fails.
func TestResolverFailureIsNotDown(t *testing.T) {
	for name, c := range map[string]struct {
		cause   error
		skipped bool
	}{
		"NXDOMAIN":  {&net.DNSError{IsNotFound: true}, false},
		"SERVFAIL":  {&net.DNSError{IsTemporary: true}, true},
		"timeout":   {&net.DNSError{IsTimeout: true, UnwrapErr: context.DeadlineExceeded}, true},
		"allowlist": {&outbound.NotAllowedError{Unresolved: true}, true},
	} {
		err := loginError(t.Context(), target.Step{}, server{}, &net.OpError{Op: "dial", Err: c.cause}, "", false)
		if isDown(err) == c.skipped || errors.Is(err, target.ErrSkipped) != c.skipped {
			t.Errorf("%s: down is %t for %v", name, isDown(err), err)
		}
	}
}
