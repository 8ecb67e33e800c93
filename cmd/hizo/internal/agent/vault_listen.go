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

	"github.com/hizo/hizo/api/vaultapi/wire"
)

// VaultConfig says where the agent serves the reads of Vault's HTTP API, and to whom.
type VaultConfig struct {
	Socket  string   `yaml:"socket"`  // path of a Unix socket
	Listen  string   `yaml:"listen"`  // a loopback address with its port
	Users   []string `yaml:"users"`   // names, numbers, or "*" for all; default: the agent's user
	Refresh Duration `yaml:"refresh"` // how often clients are told to read again; default 1m
	// RequireHeader demands X-Vault-Request at Listen; default true. A program that is tricked into fetching a URL does not send it.
	RequireHeader *bool `yaml:"require_request_header"`
	// DeniedAsMissing returns 404 instead of 403 for what the identity may not have, for clients that try one path after another.
	DeniedAsMissing bool `yaml:"denied_as_missing"`

	allowed localUsers
}

// maxVaultOfUser bounds the connections of each allowed user, and those of all others together.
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
	c.allowed, err = lookUsers(c.Users, c.Listen != "")
	return err
}

// listen starts serving. Closing the server closes its listeners.
func (v *vaultAPI) listen(log *slog.Logger) (*http.Server, error) {
	server := newServer(v, log)
	server.ReadTimeout = headerTimeout
	start := func(l net.Listener, err error) error {
		if err != nil {
			_ = server.Close()
			return fmt.Errorf("vault_api: %w", err)
		}
		log.Info("Vault's API is ready", slog.String("address", l.Addr().String()))
		go serve(server, newBounded(l, v.allowed.user, func(uint32) int { return maxVaultOfUser }), log)
		return nil
	}
	var err error
	if v.Listen != "" {
		err = start(net.Listen("tcp", v.Listen))
	}
	if v.Socket != "" && err == nil {
		err = start(openSocket(v.Socket, len(v.Users) > 0))
	}
	return server, err
}

// admit refuses other users, and requests that an allowed user's browser or web server makes on behalf of a third party.
func (c *VaultConfig) admit(r *http.Request) error {
	if peerOf(r) == nil {
		return wire.Denied("this user of the machine is not in vault_api.users of the agent")
	}
	if _, unix := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr); unix {
		return nil
	}
	// A web page can point its own name at 127.0.0.1 (DNS rebinding), and then set any header but Host.
	host := (&url.URL{Host: r.Host}).Hostname()
	if addr, _ := netip.ParseAddr(host); !addr.IsLoopback() && !strings.EqualFold(host, "localhost") {
		return wire.Denied("name the agent by its loopback address or as localhost")
	}
	for _, header := range []string{"Origin", "Sec-Fetch-Site", "Forwarded", "X-Forwarded-For"} {
		if r.Header[header] != nil {
			return wire.Denied("the agent answers neither browsers nor proxies")
		}
	}
	if (c.RequireHeader == nil || *c.RequireHeader) && r.Header.Get("X-Vault-Request") != "true" {
		return wire.Denied("send the header X-Vault-Request: true, or set vault_api.require_request_header of the agent to false")
	}
	return nil
}
