package dev

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/goccy/go-yaml"

	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/cmd/internal/atomicfile"
	"github.com/hizo/hizo/crypto/seal/softhsm"
	"github.com/hizo/hizo/crypto/seal/swtpm"
)

// chooseHSM decides where the nodes of a new cluster keep their keys.
func chooseHSM(want string, out *reporter) (string, error) {
	if want == "software" {
		out.warn("--hsm software: each node keeps its keys in an unencrypted file")
		return want, nil
	}
	if want == "tpm" {
		return want, swtpm.Installed()
	}
	_, err := softhsm.Module()
	switch {
	case err == nil:
		return "softhsm", nil
	case want == "auto" && errors.Is(err, softhsm.ErrNotInstalled):
		out.warn("%v: each node keeps its keys in an unencrypted file instead", err)
		return "software", nil
	default:
		return "", fmt.Errorf("--hsm softhsm: %w", err)
	}
}

// writeConfig writes the configuration file of node i. If the node needs a SoftHSM2 token or a
// software TPM, writeConfig also creates the token or starts the TPM.
func writeConfig(dir *clusterDir, i int) (nodeConfig, error) {
	m := dir.plan.Nodes[i]
	home := dir.node(i)
	cfg := config.Config{
		Node:     m.Name,
		DataDir:  filepath.Join(home, "data"),
		Peers:    config.Peers{Listen: m.Peers},
		Clients:  config.Clients{Listen: m.Clients, Names: []string{"127.0.0.1", "localhost"}},
		VaultAPI: &config.VaultAPI{Listen: m.Vault},
		Web:      &config.Web{Listen: dir.plan.webAddr(m.Number), Name: fmt.Sprint("localhost:", dir.plan.WebPort)},
		Gossip:   config.Gossip{Listen: m.Gossip, CIDRs: []string{"127.0.0.0/8"}},
		Backup:   config.Backup{Directory: dir.path("backups")},
		Audit: config.Audit{
			SinkAllow: []string{"127.0.0.0/8", "::1/128"}, SinkDirectories: []string{dir.path("audit")},
		},
		Development: true,
	}
	for _, path := range []string{cfg.Backup.Directory, cfg.Audit.SinkDirectories[0]} {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nodeConfig{}, err
		}
	}
	if i > 0 {
		cfg.Join = &config.Join{TokenFile: filepath.Join(home, "join-token")}
	}
	var env []string
	switch dir.plan.HSM {
	case "softhsm":
		token, err := softhsm.Provision(filepath.Join(home, "hsm"), "hizo-"+m.Name)
		if err != nil {
			return nodeConfig{}, err
		}
		cfg.Seal.Type = "pkcs11"
		cfg.Seal.PKCS11 = config.PKCS11{Module: token.Module, TokenLabel: token.Label, PINFile: token.PINFile}
		env = append(env, token.Env())
	case "tpm":
		t, err := swtpm.Start(filepath.Join(home, "hsm"))
		if err != nil {
			return nodeConfig{}, err
		}
		dir.tpms = append(dir.tpms, t)
		cfg.Seal.Type, cfg.Seal.TPM.Device = "tpm", t.Socket
	case "software":
		cfg.Seal.Type = "software"
	default:
		return nodeConfig{}, fmt.Errorf("hizo-dev.json: hsm %q is unknown", dir.plan.HSM)
	}
	data, err := yaml.MarshalWithOptions(cfg, yaml.OmitEmpty())
	if err != nil {
		return nodeConfig{}, err
	}
	data = append([]byte("# Written by hizod dev at each start: changes are lost.\n"), data...)
	path := filepath.Join(home, "config.yaml")
	if err := atomicfile.Write(path, data); err != nil {
		return nodeConfig{}, err
	}
	if _, err := config.Load(path); err != nil {
		return nodeConfig{}, fmt.Errorf("the configuration that `hizod dev` wrote is wrong: %w", err)
	}
	return nodeConfig{path: path, data: cfg.DataDir, env: env}, nil
}

// nodeConfig holds the settings needed to start a node.
type nodeConfig struct {
	path string
	data string   // data directory
	env  []string // environment variables that locate the node's HSM token
}
