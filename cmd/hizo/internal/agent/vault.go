package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/vaultapi/wire"
	"github.com/hizo/hizo/cmd/hizo/internal/agentvault"
)

// VaultConfig configures where the agent serves Vault's HTTP API, and to whom.
type VaultConfig struct {
	Socket  string   `yaml:"socket"`  // path of a Unix socket
	Listen  string   `yaml:"listen"`  // a loopback address with its port
	Users   []string `yaml:"users"`   // user names or IDs, or "*" for all users; default: the agent's user
	Refresh Duration `yaml:"refresh"` // interval at which clients are told to reread a secret; default 1m
	// RequireHeader makes the X-Vault-Request header mandatory for requests to the Listen address.
	// The default is true. The check blocks server-side request forgery (SSRF), in which the
	// attacker cannot set headers.
	RequireHeader *bool `yaml:"require_request_header"`
	// DeniedAsMissing makes the agent respond to a denied read with 404 instead of 403. This helps
	// clients that try several paths to find a secret.
	DeniedAsMissing bool `yaml:"denied_as_missing"`
	// ForwardWrites makes the agent forward writes and deletions to the cluster, under the agent's
	// own identity. That identity needs the Writer role.
	ForwardWrites bool `yaml:"forward_writes"`

	allowed localUsers
}

// maxVaultOfUser is the maximum number of connections to the Vault API for each allowed user. All
// users who are not allowed share a single limit of the same size.
const maxVaultOfUser = 256

func (c *VaultConfig) check() (err error) {
	if c.Socket == "" && c.Listen == "" {
		return errors.New("set socket to a path, or listen to an address such as 127.0.0.1:8100")
	}
	if err := checkLoopback(c.Listen); c.Listen != "" && err != nil {
		return err
	}
	if c.Refresh.or(time.Minute) < time.Second {
		return errors.New("refresh is at least 1s")
	}
	c.allowed, err = lookupUsers(c.Users, c.Listen != "")
	return err
}

// listen starts serving. Closing the server closes its listeners.
func (c *VaultConfig) listen(cluster *client.Client, execution string, log *slog.Logger) (*http.Server, error) {
	server := newServer(&agentvault.Handler{
		Cluster: cluster, Execution: execution, Log: log, Admit: c.admit,
		Refresh: c.Refresh.or(time.Minute), DeniedAsMissing: c.DeniedAsMissing, ForwardWrites: c.ForwardWrites,
	}, log)
	server.ReadTimeout = headerTimeout
	start := func(l net.Listener, err error) error {
		if err != nil {
			_ = server.Close()
			return fmt.Errorf("vault_api: %w", err)
		}
		log.Info("Vault's API is ready", slog.String("address", l.Addr().String()))
		go serve(server, newLimitListener(l, c.allowed.user, func(uint32) int { return maxVaultOfUser }), log)
		return nil
	}
	var err error
	if c.Listen != "" {
		err = start(net.Listen("tcp", c.Listen))
	}
	if c.Socket != "" && err == nil {
		err = start(openSocket(c.Socket, len(c.Users) > 0))
	}
	return server, err
}

// rejectVaultClients wraps the handler of a non-Vault API, and rejects requests from Vault clients
// with a clear error. Those clients would otherwise get a 404, and conclude that the secret does
// not exist.
func rejectVaultClients(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header["X-Vault-Token"] != nil || r.Header["X-Vault-Request"] != nil {
			wire.WriteError(w, wire.Invalid("this socket does not serve Vault's API: use vault_api.socket of the agent"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// admit rejects requests from users who are not allowed. It also rejects requests that an attacker
// could have sent through an allowed user's browser or web server.
func (c *VaultConfig) admit(r *http.Request) error {
	if peerOf(r) == nil {
		return wire.Denied("this user of the machine is not in vault_api.users of the agent")
	}
	if _, unix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr); unix {
		return nil
	}
	// Check the Host header to block DNS rebinding. A malicious website can point its own domain at
	// 127.0.0.1 and set any other header, but Host still names that domain.
	host := (&url.URL{Host: r.Host}).Hostname()
	if addr, _ := netip.ParseAddr(host); !addr.IsLoopback() && !strings.EqualFold(host, "localhost") {
		return wire.Denied("name the agent by its loopback address or as localhost")
	}
	for _, header := range []string{"Origin", "Sec-Fetch-Site", "Forwarded", "X-Forwarded-For"} {
		if r.Header[header] != nil {
			return wire.Denied("the agent rejects requests from browsers and proxies")
		}
	}
	if (c.RequireHeader == nil || *c.RequireHeader) && r.Header.Get("X-Vault-Request") != "true" {
		return wire.Denied(
			"send the header X-Vault-Request: true, or set vault_api.require_request_header of the agent to false")
	}
	return nil
}
