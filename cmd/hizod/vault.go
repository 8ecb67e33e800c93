package main

import (
	"net"

	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// vaultOptions returns the options of the Vault-compatible API. By default, a follower redirects
// clients to the leader. Setting clients.splice or vault_api.listen disables redirects, because it
// suggests that clients cannot reach the leader directly. As an exception, a development node with
// vault_api.listen still redirects on the client port.
func vaultOptions(c *config.Config) vaultapi.Options {
	_, clientsPort, _ := net.SplitHostPort(c.Clients.Listen)
	return vaultapi.Options{JWTMounts: c.VaultAPI.JWTMounts, Redirect: func(at net.Addr) bool {
		_, port, _ := net.SplitHostPort(at.String())
		return !c.Clients.Splice && (c.VaultAddr() == "" || c.Development && port == clientsPort)
	}}
}
