package issuer

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hizo/hizo/transport/outbound"
)

// A code can be redeemed only once, so a slow provider is waited for. One that hangs is not.
func TestSlowProviderRedeemsACode(t *testing.T) {
	for delay, want := range map[time.Duration]Why{15 * time.Second: "", time.Hour: Unavailable} {
		synctest.Test(t, func(t *testing.T) {
			dial := func(context.Context, outbound.Route, string) (net.Conn, error) {
				client, server := net.Pipe()
				go func() {
					defer server.Close()
					if r, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
						_ = r.ParseForm()
					}
					select {
					case <-time.After(delay):
						_, _ = io.WriteString(server, "HTTP/1.0 200 OK\r\n\r\n{}")
					case <-t.Context().Done():
					}
				}()
				return client, nil
			}
			p := &Provider{remote: &remote{transport: outbound.New(outbound.Config{Dial: dial, MaxBody: 1024})}}
			err := p.postOnce(t.Context(), &oauthClient{}, authNone, "http://idp.test/token", url.Values{}, new(any))
			if why, _ := Reason(err); why != want {
				t.Errorf("after %v: %v", delay, err)
			}
		})
	}
}
