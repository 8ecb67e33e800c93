package main

import (
	"net"

	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// vaultOptions returns the options of the Vault-compatible API. A follower redirects clients to the
// leader, unless clients.splice or vault_api.listen is set. Those settings suggest that clients
// cannot reach the leader directly. In development, vault_api.listen does not disable redirects on
// the client port.
func vaultOptions(c *config.Config) vaultapi.Options {
	_, clientsPort, _ := net.SplitHostPort(c.Clients.Listen)
	return vaultapi.Options{JWTMounts: c.VaultAPI.JWTMounts, Redirect: func(at net.Addr) bool {
		_, port, _ := net.SplitHostPort(at.String())
		return !c.Clients.Splice && (c.VaultAddr() == "" || c.Development && port == clientsPort)
	}}
}
