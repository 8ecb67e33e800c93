package main

import (
	"net"
	"slices"

	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/vaultapi"
)

// VaultAPIConfig turns Vault's HTTP API on. The leader answers for all nodes, so all of them need it.
type VaultAPIConfig struct {
	// Listen is a second port for clients, at which a follower always passes connections on to the leader. Empty: none.
	Listen string `yaml:"listen"`
	// JWTMounts are further names for auth/jwt, such as gitlab.
	JWTMounts []string `yaml:"jwt_mounts"`
}

func (v *VaultAPIConfig) check(bad func(format string, args ...any)) {
	if _, _, err := net.SplitHostPort(v.Listen); v.Listen != "" && err != nil {
		bad("vault_api.listen: %q is not HOST:PORT", v.Listen)
	}
	for _, mount := range v.JWTMounts {
		if _, err := name.Issuer(mount); err != nil || slices.Contains([]string{"approle", "cert", "userpass", "token"}, mount) {
			bad("vault_api.jwt_mounts: %q is not a free name in lower case; for auth/gitlab/login write gitlab", mount)
		}
	}
}

// vaultPort returns the address of the second port for clients, or "".
func (c *Config) vaultPort() string {
	if c.VaultAPI == nil || c.VaultAPI.Listen == c.Clients.Listen {
		return ""
	}
	return c.VaultAPI.Listen
}

// vaultOptions redirects nobody if a port passes connections on, because clients may be unable to reach the leader. In
// development they reach all nodes, so the clients' port redirects beside vault_api.listen.
func (c *Config) vaultOptions() vaultapi.Options {
	_, clientsPort, _ := net.SplitHostPort(c.Clients.Listen)
	return vaultapi.Options{JWTMounts: c.VaultAPI.JWTMounts, Redirect: func(at net.Addr) bool {
		_, port, _ := net.SplitHostPort(at.String())
		return !c.Clients.Splice && (c.vaultPort() == "" || c.Development && port == clientsPort)
	}}
}
