package proxy

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
)

// subject is a protocol under test in the conformance suite. It provides a running TLS server that
// accepts the user "job" with the canary secret, and a standard client.
type subject struct {
	options map[string]string
	at      func(address string) []string                               // returns options for a server at another address
	plain   string                                                      // bytes with which a non-TLS server asks for the cleartext secret
	echo    func(ctx context.Context, url, text string) (string, error) // makes the server echo the text
	hang    func(t *testing.T, url string) (wait func() error)          // starts a request that never finishes
	outside func(ctx context.Context, url string) error                 // sends a request that the options do not allow
}

var subjects = map[string]func(*testing.T) subject{"postgresql": postgresSubject, "http": httpSubject}

func TestConformance(t *testing.T) {
	for _, kind := range Kinds() {
		t.Run(kind, func(t *testing.T) {
			if subjects[kind] == nil {
				t.Fatal("every protocol needs a subject")
			}
			conform(t, kind, subjects[kind](t))
		})
	}
}

func conform(t *testing.T, kind string, s subject) {
	p, valid, stale := build(t, kind, s.options), login("job", canary), login("job", "stale"+canary)
	use := func(url string) error {
		got, err := s.echo(t.Context(), url, "hello")
		if err == nil && got != "hello" {
			return fmt.Errorf("the response is %q", got)
		}
		return err
	}
	t.Run("bytes pass unchanged", func(t *testing.T) {
		b := startBroker(t, p, valid)
		for _, size := range []int{1, smallBuffer / 2, 500_000} {
			data := make([]byte, size)
			rand.Read(data)
			got, err := s.echo(t.Context(), b.url, hex.EncodeToString(data))
			must(t, err)
			equal(t, "response", got, hex.EncodeToString(data))
		}
		equal(t, "credentials", b.acquired.Load(), 3)
		eventually(t, "release", func() bool { return b.held.Load() == 0 })
	})
	t.Run("a rejected job gets no credential", func(t *testing.T) {
		b := startBroker(t, p, valid)
		for _, wrong := range []string{"", pass[:len(pass)-1], pass + "x"} {
			says(t, use(p.URL(Endpoint{Address: b.address, Pass: wrong})), "pass is wrong")
		}
		says(t, s.outside(t.Context(), b.url), "allow")
		for _, junk := range []string{
			"\x16\x03\x01\x02\x00\r\n\r\n", "\x00\x00\x00\x00\r\n\r\n", "\xff\xff\xff\xff\r\n\r\n",
		} {
			_, err := io.ReadAll(dial(t, b.address, junk))
			equal(t, "junk keeps its connection", errors.Is(err, os.ErrDeadlineExceeded), false)
		}
		equal(t, "credentials", b.acquired.Load(), 0)
	})
	t.Run("the job learns why there is no credential", func(t *testing.T) {
		says(t, use(startBroker(t, p).url), "withdrawn")
	})
	t.Run("a fresh value is tried once", func(t *testing.T) {
		b := startBroker(t, p, stale, valid)
		must(t, use(b.url))
		equal(t, "reports", b.rejected.Load(), 0)
		b = startBroker(t, p, stale, login("job", "fresh"+canary))
		says(t, use(b.url), "rejects")
		equal(t, "credentials", b.acquired.Load(), 2)
		equal(t, "reports", b.rejected.Load(), 1)
	})
	t.Run("the name leads to another server", func(t *testing.T) {
		for _, change := range [][]string{{"ca", ""}, {"server_name", "other.test"}} {
			says(t, use(startBroker(t, build(t, kind, s.options, change...), valid).url), "certificate")
		}
	})
	t.Run("a server without TLS gets nothing", func(t *testing.T) {
		address := listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
			defer conn.Close()
			io.WriteString(conn, s.plain)
			got, _ := io.ReadAll(conn)
			noCanary(t, got)
		})
		says(t, use(startBroker(t, build(t, kind, s.options, s.at(address)...), valid).url), "TLS")
	})
	for name, end := range map[string]func(*broker){
		"End": func(b *broker) { close(b.end) }, "the context": func(b *broker) { b.stop() },
	} {
		t.Run(name+" ends work with an error", func(t *testing.T) {
			b := startBroker(t, p, valid)
			wait := s.hang(t, b.url)
			equal(t, "credentials in use", b.held.Load(), 1)
			end(b)
			eventually(t, "release", func() bool { return b.held.Load() == 0 })
			equal(t, "the client sees an error", wait() != nil, true)
		})
	}
	t.Run("check logs in", func(t *testing.T) {
		found, err := p.Check(t.Context(), valid)
		must(t, err)
		says(t, found, "login works")
		_, err = p.Check(t.Context(), stale)
		says(t, err, "rejects")
		noCanary(t, fmt.Append(nil, found, err))
	})
	t.Run("options are checked and documented", func(t *testing.T) {
		page, err := os.ReadFile("../../docs/reference/proxy-protocols.md")
		must(t, err)
		o := &options{given: s.options}
		for _, name := range append(kinds[kind](o).Fields(), o.known...) {
			equal(t, name+" is documented", strings.Contains(string(page), "`"+name+"`"), true)
		}
		for key, value := range map[string]string{"password": canary, "tls": "require", "ca": canary} {
			_, err := New(kind, with(s.options, key, value))
			says(t, err, key)
			noCanary(t, fmt.Append(nil, err))
		}
	})
}
