package main

import (
	"net"

	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// vaultOptions returns the options of the Vault-compatible API. A follower normally redirects
// clients to the leader. Redirects are disabled if clients.splice or vault_api.listen is set,
// because these settings suggest that clients cannot reach the leader directly. In development all
// nodes are reachable, so the client port redirects even if vault_api.listen is set.
func vaultOptions(c *config.Config) vaultapi.Options {
	_, clientsPort, _ := net.SplitHostPort(c.Clients.Listen)
	return vaultapi.Options{JWTMounts: c.VaultAPI.JWTMounts, Redirect: func(at net.Addr) bool {
		_, port, _ := net.SplitHostPort(at.String())
		return !c.Clients.Splice && (c.VaultAddr() == "" || c.Development && port == clientsPort)
	}}
}
