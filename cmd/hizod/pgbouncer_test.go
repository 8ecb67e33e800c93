package main

import (
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/hizo/hizo/cmd/hizod/internal/reload"
)

func TestCompanionSharesItsConnections(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(file, []byte("0123456789abcdef"), 0o600); err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	companion := &pgbouncerCmd{AuthFile: file, KeyFile: file, NoTLS: true}
	go func() { _ = companion.serve(listener, slog.New(slog.DiscardHandler), new(reload.Set)) }()
	responded := func(from string, tries int) (n int) {
		for range tries {
			conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp",
				listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = conn.Close() })
			_, _ = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: pooler\r\n\r\n")
			one, _ := conn.Read(make([]byte, 1))
			n += one
		}
		return n
	}
	if greedy, other := responded("127.0.1.1", 100), responded("127.0.2.1", 1); greedy != companionConnections ||
		other != 1 {
		t.Errorf("one address holds %d connections, and another gets %d", greedy, other)
	}
}
