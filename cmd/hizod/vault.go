package main

import (
	"net"

	"github.com/hizo/hizo/api/vaultapi"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
)

// vaultOptions redirects nobody if a port passes connections on, because clients may be unable to reach the leader. In
// development they reach all nodes, so the clients' port redirects beside vault_api.listen.
func vaultOptions(c *config.Config) vaultapi.Options {
	_, clientsPort, _ := net.SplitHostPort(c.Clients.Listen)
	return vaultapi.Options{JWTMounts: c.VaultAPI.JWTMounts, Redirect: func(at net.Addr) bool {
		_, port, _ := net.SplitHostPort(at.String())
		return !c.Clients.Splice && (c.VaultAddr() == "" || c.Development && port == clientsPort)
	}}
}
