package keys

import (
	"bytes"
	"errors"

	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/shares"
	"github.com/hizo/hizo/fsm"
)

// BackupKeys returns the cluster record after checking its MAC. The record names the key to which backups are encrypted, and
// the deal of the operators' shares that open it.
func (c *Manager) BackupKeys() (cl fsm.Cluster, deal shares.Deal, err error) {
	cl, ok := c.store.Cluster()
	if !ok {
		return cl, deal, replica.ErrNotInitialised
	}
	ring, err := c.Keyring()
	if err != nil {
		return cl, deal, err
	}
	if err := verifyCluster(ring, cl); err != nil {
		return cl, deal, err
	}
	deal, err = OperatorDeal(cl)
	return cl, deal, err
}

// BackupMAC makes the MAC of a backup under the root key that the exported state names. cl is the cluster record from before
// the export: if the root key or the operators' shares were renewed since, the error is ErrRootKeyRotated.
func (c *Manager) BackupMAC(cl fsm.Cluster, digest []byte) (mac []byte, err error) {
	now, _ := c.store.Cluster()
	if now.RootGeneration != cl.RootGeneration || !bytes.Equal(now.OperatorDeal, cl.OperatorDeal) {
		return nil, ErrRootKeyRotated
	}
	err = c.withRoot(func(root keyring.Root, generation uint32) error {
		if generation != cl.RootGeneration {
			return ErrRootKeyRotated
		}
		mac, err = keyring.BackupMAC(root, cl.ID, digest)
		return err
	})
	return mac, err
}

// ErrRootKeyRotated says that a backup failed, because the root key was renewed meanwhile.
var ErrRootKeyRotated = errors.New("the root key or the operators' shares were renewed while the backup was made: repeat the backup")
