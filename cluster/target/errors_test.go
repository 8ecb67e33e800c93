package target

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/hizo/hizo/transport/outbound"
)

// Only some responses of a proxy show that the server is down: HTTP status 502 to 504 (RFC 9110,
// section 15.6), and SOCKS replies 3 to 6 (RFC 1928, section 6).
func TestIsBlocked(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("no_proxy", "other.test")
	check := func(scheme, response string, want bool) {
		t.Helper()
		t.Setenv("all_proxy", scheme+"://"+l.Addr().String())
		go func() {
			if conn, err := l.Accept(); err == nil {
				defer conn.Close()
				_, _ = io.WriteString(conn, response)
				_, _ = io.Copy(io.Discard, conn)
			}
		}()
		_, err := outbound.Dial(t.Context(), outbound.OtherTLS, "standby.test:1")
		if err == nil || IsBlocked(err) != want ||
			IsBlocked(Step{}.NetworkError(t.Context(), Address{}, err)) != want {
			t.Errorf("%s, %q: IsBlocked must be %t for %v", scheme, response, want, err)
		}
	}
	for status, want := range map[string]bool{
		"403": true, "407": true, "429": true, "500": true, "502": false, "503": false, "504": false,
	} {
		check("http", "HTTP/1.1 "+status+" Text\r\n\r\n", want)
	}
	for reply := byte(1); reply <= 8; reply++ {
		check("socks5", string([]byte{5, 0, 5, reply, 0, 1, 0, 0, 0, 0, 0, 0}), reply < 3 || reply > 6)
	}
	_ = l.Close() // the proxy itself is down
	check("http", "", true)
	check("socks5", "", true)
}

func TestVisitAllSurvivesAPanic(t *testing.T) {
	errs := Step{}.VisitAll(t.Context(), make([]Address, 1), 1, Patience,
		func(context.Context, int, func()) error { panic("a secret") })
	if errs[0] == nil || strings.Contains(errs[0].Error(), "secret") {
		t.Errorf("got %v", errs)
	}
}

// Valkey 9.1.0 has the ACL commands of Redis, and SeaweedFS 4.18 has the IAM API of AWS (both
// observed; see make e2e SUITE=servers). Their users look for a kind of that name.
func TestUnknownKindNamesTheCompatibleOne(t *testing.T) {
	kinds := map[string]bool{"redis": true, "s3": true}
	for unknown, want := range map[string]string{
		"valkey": "; for valkey, use redis", "SeaweedFS": "; for SeaweedFS, use s3", "postgres": "", "mongodb": "",
	} {
		if got := ListKinds(unknown, kinds); got != "supported kinds: redis, s3"+want {
			t.Errorf("%s: %s", unknown, got)
		}
	}
}
