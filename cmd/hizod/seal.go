package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cmd/hizod/internal/config"
	"github.com/hizo/hizo/crypto/durable"
	"github.com/hizo/hizo/crypto/seal"
)

// identityFile is the name of the file in data_dir that holds the fingerprint of the node's
// identity key.
const identityFile = "identity"

// openNodeSeal opens the configured seal, which is the HSM, TPM or key file that holds the node's
// keys. If the node is already a cluster member, the seal must hold the node's existing identity
// key.
func openNodeSeal(cfg *config.Config, log *slog.Logger) (seal.Seal, error) {
	if err := cluster.CheckFormat(cfg.DataDir); err != nil { // check the format first, because opening a seal may write to data_dir
		return nil, err
	}
	if err := cfg.CheckTPMOfMember(); err != nil {
		return nil, err
	}
	conf, path := cfg.Seal, filepath.Join(cfg.DataDir, identityFile)
	if cluster.BoundToSeal(cfg.DataDir) {
		text, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("identity file: %w", err)
		}
		conf.Identity = strings.TrimSpace(string(text))
	}
	s, err := openSealLocked(conf, cfg.DataDir, log)
	if conf.Identity == "" {
		return s, err
	}
	if err == nil {
		if err = seal.CheckIdentity(s.Identity(), conf.Identity); err != nil {
			s, err = nil, errors.Join(err, s.Close())
		}
	}
	if errors.Is(err, seal.ErrIdentity) {
		err = fmt.Errorf("%w. %s names the key %s. If that key is lost permanently, replace the node (docs/operate/membership.md)", err, path, conf.Identity)
	}
	return s, err
}

// openSealLocked calls openSeal. For a PKCS #11 token, it holds a lock on dataDir during the call.
// On a new node, it also creates the key that encrypts the node's own files (seal.Local) under that
// lock. PKCS #11 has no atomic create-if-absent operation, so without the lock, concurrent
// processes would each create a key with the same label.
func openSealLocked(conf config.Seal, dataDir string, log *slog.Logger) (seal.Seal, error) {
	if conf.Type != "pkcs11" {
		return openSeal(conf, log)
	}
	lock, err := lockDir(dataDir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	s, err := openSeal(conf, log)
	if err == nil && !cluster.BoundToSeal(dataDir) {
		if err := seal.EnsureKey(context.Background(), s, seal.Local); err != nil {
			return nil, errors.Join(err, s.Close())
		}
	}
	return s, err
}

// lockDir creates a directory if necessary, and waits for an exclusive lock on it. Hold the lock
// while creating a key or token that another hizod process may also create. Close the returned file
// to release the lock.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), f.Close())
	}
	return f, nil
}

// writeIdentity writes the fingerprint of the node's identity key to identityFile. Call it only
// after package cluster has confirmed that the seal s (the HSM, TPM or key file) belongs to this
// data directory.
func writeIdentity(dataDir string, s seal.Seal) error {
	fp, err := seal.Fingerprint(s.Identity())
	if err != nil {
		return err
	}
	path := filepath.Join(dataDir, identityFile)
	if old, err := os.ReadFile(path); err == nil && string(old) == fp+"\n" {
		return nil
	}
	if err := durable.WriteFile(path, []byte(fp+"\n")); err != nil {
		return fmt.Errorf("identity file: %w", err)
	}
	return os.Chmod(path, 0o644)
}
