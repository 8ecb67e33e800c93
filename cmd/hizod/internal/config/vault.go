package config

import (
	"slices"

	"github.com/hizo/hizo/api/name"
)

// VaultAPI enables the Vault-compatible HTTP API. The leader serves the API, so it must be enabled
// on all nodes.
type VaultAPI struct {
	// Address of an optional second client port, on which followers always forward connections to
	// the leader.
	Listen string `yaml:"listen"`
	// Additional mount names for `auth/jwt`, such as `gitlab`.
	JWTMounts []string `yaml:"jwt_mounts"`
}

func (v *VaultAPI) check(p *problems) {
	p.optionalAddress("vault_api.listen", v.Listen)
	for _, mount := range v.JWTMounts {
		if _, err := name.Issuer(mount); err != nil ||
			slices.Contains([]string{"approle", "cert", "userpass", "token"}, mount) {
			p.addf("vault_api.jwt_mounts: %q is not a free name in lower case; for auth/gitlab/login write gitlab", mount)
		}
	}
}

// VaultAddr returns the address of the separate port for the Vault-compatible API, or "" if there
// is none.
func (c *Config) VaultAddr() string {
	if c.VaultAPI == nil || c.VaultAPI.Listen == c.Clients.Listen {
		return ""
	}
	return c.VaultAPI.Listen
}
