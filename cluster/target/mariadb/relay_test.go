package mariadb

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/hizo/hizo/cluster/target"
)

func TestRelayStopsAtALargeResult(t *testing.T) {
	packet := func(sequence byte, payload string) []byte {
		return append([]byte{byte(len(payload)), 0, 0, sequence}, payload...)
	}
	passed := bytes.Join([][]byte{
		packet(0, "greeting"), packet(2, "\xfeanother login method"), packet(4, "\x00"), packet(1, "\x01"),
		packet(2, ""), packet(3, "\xfe\x00\x00\x02\x00\x00\x00"),
	}, nil)
	for _, one := range []string{"\xfd\x01\x00\x00", "\xfe\x01\x00\x00\x00\x00\x00\x00\x00"} { // long forms of 1
		driver, toDriver := net.Pipe()
		server, toServer := net.Pipe()
		go func() {
			_, _ = server.Write(append(bytes.Clone(passed), packet(4, one)...))
			_ = server.Close()
		}()
		go func() {
			_ = new(relay).run(t.Context(), toDriver, toServer)
			_ = toDriver.Close()
		}()
		if got, _ := io.ReadAll(driver); !bytes.Equal(got, passed) {
			t.Errorf("the driver received %q, want %q", got, passed)
		}
	}
}

func TestRulesOfAnAccountAreBounded(t *testing.T) {
	for n, ok := range map[int]bool{16: true, 17: false} {
		if _, err := parseRules([]byte(`{"auth_or":[{}` + strings.Repeat(",{}", n-1) + `]}`)); (err == nil) != ok {
			t.Errorf("%d rules: %v", n, err)
		}
	}
}

func TestAnnouncedColumnsReserveMemory(t *testing.T) {
	const packets = "\x03\x00\x00\x01\xfc\x00\x10" // a count of 4,096 columns
	for free, want := range map[int]int{4096 * columnSize: len(packets), 4095 * columnSize: 0} {
		driver, toDriver := net.Pipe()
		server, toServer := net.Pipe()
		go func() {
			_, _ = io.WriteString(server, packets)
			_ = server.Close()
		}()
		go func() {
			_ = target.Call(t.Context(), kindMySQL, "owner", func(ctx context.Context) error {
				_ = target.Reserve(ctx, 96<<20-free)
				return new(relay).run(ctx, toDriver, toServer)
			})
			_ = toDriver.Close()
		}()
		if got, _ := io.ReadAll(driver); len(got) != want {
			t.Errorf("with %d bytes of memory, the driver received %q", free, got)
		}
	}
}
