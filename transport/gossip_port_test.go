package transport

import (
	"io"
	"log"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

func TestGossipPortPassesOneEncryptionVersion(t *testing.T) {
	mc := &memberlist.Config{BindAddr: "127.0.0.1", Label: "ab", Logger: log.New(io.Discard, "", 0)}
	p, err := listenForGossip(mc)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Shutdown()
	open := func(conn net.Conn, err error) net.Conn {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	const label, header = "..ab", "....."
	address := net.JoinHostPort(mc.BindAddr, strconv.Itoa(mc.BindPort))

	udp := open(net.Dial("udp", address))
	for _, packet := range []string{label, label + "\x00", label + "\x02", label + "\x01"} {
		_, _ = io.WriteString(udp, packet)
	}
	for got := <-p.PacketCh(); string(got.Buf) != label+"\x01"; got = <-p.PacketCh() {
		t.Errorf("the packet %q has passed", got.Buf)
	}

	for version, want := range map[string]bool{"\x00": false, "\x01": true, "\x02": false} {
		dialed := open(p.DialAddressTimeout(memberlist.Address{Addr: address}, time.Minute))
		accepted := open(<-p.StreamCh(), nil)
		for _, c := range []struct {
			from, to net.Conn
			message  string
		}{{dialed, accepted, label + header + version}, {accepted, dialed, header + version}} {
			_, _ = io.WriteString(c.from, c.message)
			_, _ = io.ReadFull(c.to, make([]byte, 2)) // the version comes in a later read
			if _, err := io.ReadFull(c.to, make([]byte, len(c.message)-2)); (err == nil) != want {
				t.Errorf("the stream %q: %v", c.message, err)
			}
		}
	}
}
