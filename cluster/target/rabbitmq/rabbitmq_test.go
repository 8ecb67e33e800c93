package rabbitmq_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/rabbitmq"
	"github.com/hizo/hizo/cluster/target/targettest"
)

// A frozen node must be treated as down, even though the kernel still completes TCP handshakes for
// it (listen(2)). The tests with real nodes are in package rotate.
func TestFrozenHostIsSkipped(t *testing.T) {
	t.Parallel()
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close()
	healthy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"name":"a"}`)
	}))
	defer healthy.Close()
	if err := rabbitmq.New().Verify(t.Context(), target.Attempt{
		Config: map[string]string{
			"host": frozen.Addr().String() + "," + healthy.Listener.Addr().String(), "tls": "disable", "accounts": "a,b",
		},
		New: targettest.Login("a", "password"),
	}); err != nil {
		t.Error(err)
	}
}

// A node can serve its static pages while its user database hangs.
func TestHostWithHungAPIIsSkipped(t *testing.T) {
	t.Parallel()
	hung := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			<-r.Context().Done()
		}
	}))
	defer hung.Close()
	healthy := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer healthy.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	hosts := hung.Listener.Addr().String() + "," + healthy.Listener.Addr().String()
	if err := rabbitmq.New().Apply(ctx, target.Attempt{
		Config: map[string]string{"host": hosts, "tls": "disable", "accounts": "a,b", "admin": "v/admin"},
		Admin:  targettest.Login("admin", "password"), New: targettest.Login("a", "password"),
	}); err != nil {
		t.Error(err)
	}
}
