package keys

import (
	"bytes"
	"errors"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// BackupKeys returns the cluster record, after verifying its MAC. The record contains the public
// key that encrypts backups. The `deal` result describes the Shamir shares that key holders need to
// decrypt a backup.
func (km *Manager) BackupKeys() (cl fsm.Cluster, deal shares.Deal, err error) {
	cl, ok := km.store.Cluster()
	if !ok {
		return cl, deal, replica.ErrNotInitialized
	}
	ring, err := km.Keyring()
	if err != nil {
		return cl, deal, err
	}
	if err := verifyCluster(ring, cl); err != nil {
		return cl, deal, err
	}
	deal, err = KeyHolderDeal(cl)
	return cl, deal, err
}

// BackupMAC computes the MAC of a backup's digest under the root key. The cl argument is the
// cluster record as it was when the backup began. BackupMAC returns ErrRootKeyRotated if the root
// key or the key holders' shares have changed since then.
func (km *Manager) BackupMAC(cl fsm.Cluster, digest []byte) (mac []byte, err error) {
	now, _ := km.store.Cluster()
	if now.RootGeneration != cl.RootGeneration || !bytes.Equal(now.KeyHolderDeal, cl.KeyHolderDeal) {
		return nil, ErrRootKeyRotated
	}
	err = km.withRoot(func(root keyring.Root, generation uint32) error {
		if generation != cl.RootGeneration {
			return ErrRootKeyRotated
		}
		mac, err = keyring.BackupMAC(root, cl.ID, digest)
		return err
	})
	return mac, err
}

// ErrRootKeyRotated means that a backup failed because the root key was rotated while it ran.
var ErrRootKeyRotated = errors.New(
	"the root key or the key holders' shares were rotated during the backup: repeat the backup")
