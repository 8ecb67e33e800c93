package redis

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/outbound"
)

func unlimited(int) error { return nil }

func TestRepliesAreBounded(t *testing.T) {
	read := func(text string) (any, error) {
		return (&replyReader{in: bufio.NewReader(strings.NewReader(text)), left: 1000, reserve: unlimited}).read(0)
	}
	got, err := read("*6\r\n+OK\r\n-ERR x\r\n:-7\r\n$2\r\nab\r\n$-1\r\n*0\r\n")
	want := []any{"OK", redis.Error("ERR x"), int64(-7), []byte("ab"), nil, []any{}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %#v, %v", got, err)
	}
	half := "$500\r\n" + strings.Repeat("x", 500) + "\r\n"
	for name, tt := range map[string]struct {
		text string
		want error
	}{
		"long string":   {"$1001\r\n", outbound.ErrTooLarge},
		"long array":    {"*1001\r\n", outbound.ErrTooLarge},
		"many elements": {"*100\r\n" + strings.Repeat(":1\r\n", 100), outbound.ErrTooLarge},
		"many strings":  {"*2\r\n" + half + half, outbound.ErrTooLarge},
		"long line":     {"+" + strings.Repeat("x", 5000), bufio.ErrBufferFull},
		"deep nesting":  {strings.Repeat("*1\r\n", maxDepth+2), errMalformed},
	} {
		if _, err := read(tt.text); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

func bulk(text string) string { return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text) }

// replyWith starts a server that sends the replies on each connection, and returns its options.
func replyWith(t *testing.T, replies ...string) serverOptions {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				_, _ = io.WriteString(conn, strings.Join(replies, ""))
				_ = conn.(*net.TCPConn).CloseWrite()
				_, _ = io.Copy(io.Discard, conn)
			}()
		}
	}()
	return readServerOptions(target.ReadOptions(map[string]string{"host": l.Addr().String(), "tls": "disable"}))
}

func TestDiscoveryIsBounded(t *testing.T) {
	const primary = "*2\r\n+role\r\n+master\r\n"
	stored := func(list string) string { return "*2\r\n+keys\r\n" + bulk(list) }
	servers := func(n int) string { // the allowlist below lacks their addresses
		var list string
		for i := range n {
			list += fmt.Sprintf("~192.0.2.%d:1 ", i)
		}
		return stored(list)
	}
	delegated := outbound.WithAllowlist(t.Context(), outbound.Allowlist{Vault: "a", Entries: []string{"127.0.0.1"}})
	admin := target.Value{"username": secret.Copy([]byte("admin")), "password": secret.Copy([]byte("password"))}
	for _, c := range []struct {
		stored, replicas, limit string
		exceeded                bool
	}{
		{servers(outbound.MaxDestinations), "", "more than 32", false},
		{servers(outbound.MaxDestinations + 1), "", "more than 32", true},
		{stored(strings.Repeat(" ", 256*maxServers)), "", "too long a list", false},
		{stored(strings.Repeat(" ", 256*maxServers+1)), "", "too long a list", true},
		{stored(""), strings.Repeat("x", maxReply-100), "size limit", false},
		{stored(""), strings.Repeat("x", maxReply), "size limit", true},
	} {
		g := replyWith(t, "+OK\r\n", primary, c.stored, bulk(c.replicas), bulk("")).
			connect(delegated, target.Step{}, admin)
		g.close()
		if len(g.servers) != 1 || strings.Contains(fmt.Sprint(g.errs), c.limit) != c.exceeded {
			t.Errorf("%q must be reported: %t; got %.300v", c.limit, c.exceeded, fmt.Sprint(g.errs))
		}
	}
}

func TestStringsReserveMemoryForTheirWords(t *testing.T) {
	reserved, text := 0, strings.Repeat("a ", 100)+strings.Repeat(",", 100)
	r := replyReader{in: bufio.NewReader(strings.NewReader(bulk(text))), left: maxReply, reserve: func(n int) error {
		reserved += n
		return nil
	}}
	if _, err := r.read(0); err != nil || reserved < len(text)+200*16 {
		t.Errorf("reserved %d bytes for 200 words: %v", reserved, err)
	}
}

func TestClientListIsNotHeldInMemory(t *testing.T) {
	const own = "id=7 name=own\n"
	other := "id=1 name=owner lib-name=" + strings.Repeat("x", maxReply) + "\n"
	for _, c := range []struct {
		reply string
		want  int // -1 for an error
	}{
		{bulk(""), 0},
		{bulk(own + other + own), 2},
		{bulk(strings.Repeat(own, maxMatches+1)), maxMatches},
		{"$100\r\n" + own, -1},
	} {
		r, err := dial(t.Context(), target.Step{}, replyWith(t, c.reply).named[0])
		if err != nil {
			t.Fatal(err)
		}
		lines, err := r.clients(t.Context(), "name=own", func(string) bool { return true })
		r.close()
		if (err != nil) != (c.want < 0) || len(lines) != max(c.want, 0) {
			t.Errorf("%.30q: %d lines, %v; want %d", c.reply, len(lines), err, c.want)
		}
	}
}

func FuzzReply(f *testing.F) {
	f.Add("*2\r\n$2\r\nab\r\n:1\r\n")
	f.Fuzz(func(_ *testing.T, text string) {
		_, _ = (&replyReader{in: bufio.NewReader(strings.NewReader(text)), left: 1000, reserve: unlimited}).read(0)
	})
}

// A team's server can name any host. The error must not show whether that host exists, or its IP.
func TestDiscoveryRevealsNothingAboutOtherHosts(t *testing.T) {
	ctx := outbound.WithAllowlist(t.Context(), outbound.Allowlist{Vault: "a", Entries: []string{"192.0.2.1:6379"}})
	options := serverOptions{networks: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}
	for _, host := range []string{"localhost", "missing.invalid"} {
		_, err := options.resolveTrusted(ctx, target.Step{}, target.Address{Host: host, Port: 1})
		if !target.IsBlocked(err) || !strings.Contains(err.Error(), "lacks "+host+":1") {
			t.Errorf("%s: %v", host, err)
		}
	}
}

// An ignored host is not checked against the allowlist, so it must not be resolved either.
func TestIgnoredHostsAreNotTrusted(t *testing.T) {
	options := readServerOptions(target.ReadOptions(map[string]string{"host": "localhost:7", "ignore": "localhost:7"}))
	_, err := options.resolveTrusted(t.Context(), target.Step{}, target.Address{Host: "127.0.0.1", Port: 1})
	if !target.IsPermanent(err) {
		t.Errorf("got %v", err)
	}
}
