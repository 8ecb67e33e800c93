package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/transport/outbound"
)

type healthCmd struct {
	Config  string        `required:"" type:"path" help:"Configuration file (YAML) of the node. It must set observe.listen."`
	Ready   bool          `help:"Check whether the node can serve clients now, not only whether it is alive."`
	Timeout time.Duration `default:"3s" help:"How long to wait for the response."`
}

// Run probes the local node. It is meant for health checks in containers, which often have no other
// HTTP client.
func (c *healthCmd) Run(out output) error {
	cfg, err := config.Load(c.Config)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	text, err := probeHealth(ctx, cfg.Observe.Listen, c.Ready)
	if err != nil {
		return err
	}
	return out.print(fields{"node": cfg.Node, "status": text}, "%s\n", text)
}

// maxHealthResponse is the maximum size of a health response, in bytes. Typical responses are under
// 1 KiB.
const maxHealthResponse = 64 << 10

// probeHealth returns "alive" or "ready", or an error that lists why the node is unhealthy.
func probeHealth(ctx context.Context, listen string, ready bool) (string, error) {
	if listen == "" {
		return "", errors.New(
			"observe.listen is not configured, so there is nothing to ask: set observe: {listen: 127.0.0.1:7903}")
	}
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return "", fmt.Errorf("observe.listen: %w", err)
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "localhost" // the node listens on all addresses, so it is reachable on loopback
	}
	path, well := "/healthz", "alive"
	if ready {
		path, well = "/readyz", "ready"
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(host, port)+path, nil)
	if err != nil {
		return "", err
	}
	response, err := outbound.New(outbound.Config{MaxBody: maxHealthResponse}).RoundTrip(req)
	if err != nil {
		return "", fmt.Errorf("the node is unreachable: %w", err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return "", fmt.Errorf("the node's response is incomplete: %w", err)
	}
	if response.StatusCode == http.StatusOK {
		return well, nil
	}
	return "", fmt.Errorf("not %s: %s", well, healthReasons(body, response.Status))
}

// healthReasons returns the failure reasons in a health response, or the HTTP status if the
// response lists no reasons.
func healthReasons(body []byte, status string) string {
	var said struct {
		Reasons []struct{ Reason, Text string }
	}
	if json.Unmarshal(body, &said) != nil || len(said.Reasons) == 0 {
		return status
	}
	var all []string
	for _, r := range said.Reasons {
		all = append(all, r.Reason+": "+r.Text)
	}
	return strings.Join(all, "; ")
}
