package proxy

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/crypto/secret"
)

const (
	canary   = "Canary/7f3+Qx9&Lm2Zr8Tw5Vb"
	pass     = "sk-pass-of-this-run"
	patience = 30 * time.Second
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T comparable](t testing.TB, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %.200v, want %.200v", what, fmt.Sprint(got), fmt.Sprint(want))
	}
}

func says(t testing.TB, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Errorf("got %q, want %q in it", fmt.Sprint(got), want)
	}
}

func eventually(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for tick, end := time.Tick(5*time.Millisecond), time.Now().Add(patience); !holds(); <-tick {
		if time.Now().After(end) {
			t.Fatal("never happened: " + what)
		}
	}
}

func with(options map[string]string, pairs ...string) map[string]string {
	options = maps.Clone(options)
	for pair := range slices.Chunk(pairs, 2) {
		options[pair[0]] = pair[1]
	}
	return options
}

func build(t testing.TB, kind string, options map[string]string, pairs ...string) Protocol {
	t.Helper()
	p, err := New(kind, with(options, pairs...))
	must(t, err)
	return p
}

func login(user, password string) map[string]secret.Bytes {
	return map[string]secret.Bytes{"username": secret.New([]byte(user)), "password": secret.New([]byte(password))}
}

// warnings returns the warnings of Check, one on each line.
func warnings(t *testing.T, p Protocol, fields map[string]secret.Bytes) (text string) {
	t.Helper()
	found, err := p.Check(t.Context(), fields)
	must(t, err)
	noCanary(t, fmt.Append(nil, found))
	for _, f := range found {
		if f.Warning {
			text += f.Text + "\n"
		}
	}
	return text
}

// noCanary fails the test if b contains the canary secret or a part of it. It deliberately does not
// use the production code's list of encodings.
func noCanary(t testing.TB, b []byte) {
	t.Helper()
	forms := []string{canary[:12], canary[15:], url.QueryEscape(canary), hex.EncodeToString([]byte(canary))}
	for shift := range 3 {
		forms = append(forms, base64.StdEncoding.EncodeToString([]byte(canary[shift:shift+18])))
	}
	b = bytes.ToLower(b)
	for _, form := range forms {
		if bytes.Contains(b, []byte(strings.ToLower(form))) {
			t.Errorf("the value has leaked as %q", form)
		}
	}
}

// listen serves connections until the test ends.
func listen(t testing.TB, network, address string, serve func(net.Conn)) string {
	l, err := net.Listen(network, address)
	must(t, err)
	var all sync.WaitGroup
	all.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			all.Go(func() { serve(conn) })
		}
	})
	t.Cleanup(func() { l.Close(); all.Wait() })
	return l.Addr().String()
}

// broker is a test listener that also acts as the credential Source. At the end of every test, it
// checks that the canary secret appeared neither in an error nor in the bytes sent to the job. It
// also checks that Release was called exactly once for each acquired credential.
type broker struct {
	address, url string
	// values holds the credentials for Acquire to return. Acquire normally returns the first
	// element, and returns the last element when asked for a refresh. An empty list simulates a
	// broker that has lost access.
	values                   []map[string]secret.Bytes
	drain, end               chan struct{}
	stop                     func()
	acquired, held, rejected atomic.Int32

	mu       sync.Mutex
	seen     []byte
	withheld string
}

func startBroker(t testing.TB, p Protocol, values ...map[string]secret.Bytes) *broker {
	ctx, stop := context.WithCancel(t.Context())
	b := &broker{values: values, drain: make(chan struct{}), end: make(chan struct{}), stop: stop}
	t.Cleanup(func() {
		noCanary(t, b.seen)
		equal(t, "credentials not released", b.held.Load(), 0)
	})
	b.address = listen(t, "tcp", "127.0.0.1:0", func(conn net.Conn) {
		b.saw(fmt.Append(nil, p.Serve(ctx, tapped{conn, b}, Job{Pass: pass, Label: "hizo run-7", Source: b})))
	})
	b.url = p.URL(Endpoint{Address: b.address, Pass: pass})
	return b
}

func (b *broker) Acquire(_ context.Context, rejected *Credential) (*Credential, error) {
	if len(b.values) == 0 {
		return nil, errors.New("the grant is withdrawn")
	}
	b.acquired.Add(1)
	b.held.Add(1)
	c := &Credential{Fields: b.values[0], Drain: b.drain, End: b.end, Release: func() { b.held.Add(-1) }}
	if rejected != nil {
		c.Fields = b.values[len(b.values)-1]
	}
	return c, nil
}

func (b *broker) Rejected() { b.rejected.Add(1) }

func (b *broker) Withheld(what string) {
	b.saw([]byte(what))
	b.mu.Lock()
	defer b.mu.Unlock()
	b.withheld += what + "\n"
}

// reports returns the messages passed to Withheld since the previous call to reports, one per line.
func (b *broker) reports() (lines string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	lines, b.withheld = b.withheld, ""
	return lines
}

func (b *broker) saw(data []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.seen = append(b.seen, data...)
}

type tapped struct {
	net.Conn
	b *broker
}

func (c tapped) Write(data []byte) (int, error) {
	c.b.saw(data)
	return c.Conn.Write(data)
}

// dial opens a connection and sends bytes.
func dial(t testing.TB, address, data string) net.Conn {
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	must(t, conn.SetDeadline(time.Now().Add(patience)))
	_, err = conn.Write([]byte(data))
	must(t, err)
	return conn
}
