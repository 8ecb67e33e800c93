package main

import (
	"encoding/json"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/testenv"
	"github.com/hizo/hizo/transport"
)

// askAsVault calls the Vault-compatible API of each node of a development cluster, using curl and
// vault.env. curl follows no redirects, and verifies the node's address.
func askAsVault(t *testing.T, dir string) {
	t.Helper()
	testenv.Programs(t, "curl")
	var plan struct{ Nodes []struct{ Vault string } }
	data, err := os.ReadFile(filepath.Join(dir, "hizo-dev.json"))
	if err != nil || json.Unmarshal(data, &plan) != nil {
		t.Fatalf("hizo-dev.json: %v: %s", err, data)
	}
	const script = `. "$1/vault.env" && curl -sS --noproxy '*' --cacert "$VAULT_CACERT" -H "X-Vault-Token: $VAULT_TOKEN" "${2:-$VAULT_ADDR}/v1/sys/mounts"`
	for _, url := range []string{"", "https://" + plan.Nodes[1].Vault, "https://" + plan.Nodes[2].Vault} {
		if out, err := exec.Command("sh", "-c", script, "sh", dir, url).CombinedOutput(); err != nil ||
			!strings.Contains(string(out), `"ml/"`) {
			t.Errorf("Vault's API at %q: %v: %s", url, err, out)
		}
	}
}

func TestVaultAPIConfig(t *testing.T) {
	const base = "node: n1\ndata_dir: /d\nseal: {type: software}\npeers: {listen: 'a:1'}\nclients:\n  listen: 'a:2'\n"
	for text, want := range map[string]string{
		"":                                 "off",
		"vault_api: {}":                    "redirects",
		"vault_api: {listen: 'a:3'}":       "passes on",
		"  splice: true\nvault_api: {}":    "passes on",
		"vault_api: {listen: a}":           "vault_api.listen",
		"vault_api: {jwt_mounts: [token]}": "vault_api.jwt_mounts",
		"  names: ['a:2']":                 "clients.names",
	} {
		got := "passes on"
		switch cfg, err := config.Parse([]byte(base + text)); {
		case err != nil:
			got = err.Error()
		case cfg.VaultAPI == nil:
			got = "off"
		case vaultOptions(cfg).Redirect(&net.TCPAddr{Port: 2}):
			got = "redirects"
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

func TestDevelopmentRedirectsOnlyAtTheClientsPort(t *testing.T) {
	cfg := &config.Config{Development: true, VaultAPI: &config.VaultAPI{Listen: "127.0.0.1:3"}}
	cfg.Clients.Listen = "127.0.0.1:2"
	for at, want := range map[net.Addr]bool{
		&net.TCPAddr{Port: 2}: true, &net.TCPAddr{Port: 3}: false,
		&net.UnixAddr{Name: transport.ForwardedNetwork}: false,
	} {
		if got := vaultOptions(cfg).Redirect(at); got != want {
			t.Errorf("redirects at %s: %t", at, got)
		}
	}
}
