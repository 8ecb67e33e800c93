package config

import (
	"net"
	"slices"

	"github.com/hizo/hizo/api/name"
)

// VaultAPI turns Vault's HTTP API on. The leader serves it for all nodes, so all of them need it.
type VaultAPI struct {
	// Listen is a second port for clients, at which a follower always passes connections on to the
	// leader. Empty: none.
	Listen string `yaml:"listen"`
	// JWTMounts are further names for auth/jwt, such as gitlab.
	JWTMounts []string `yaml:"jwt_mounts"`
}

func (v *VaultAPI) check(bad func(format string, args ...any)) {
	if _, _, err := net.SplitHostPort(v.Listen); v.Listen != "" && err != nil {
		bad("vault_api.listen: %q is not HOST:PORT", v.Listen)
	}
	for _, mount := range v.JWTMounts {
		if _, err := name.Issuer(mount); err != nil ||
			slices.Contains([]string{"approle", "cert", "userpass", "token"}, mount) {
			bad("vault_api.jwt_mounts: %q is not a free name in lower case; for auth/gitlab/login write gitlab", mount)
		}
	}
}

// VaultAddr returns the address of the second port for clients, or "".
func (c *Config) VaultAddr() string {
	if c.VaultAPI == nil || c.VaultAPI.Listen == c.Clients.Listen {
		return ""
	}
	return c.VaultAPI.Listen
}
