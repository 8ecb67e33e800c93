package replica

import (
	"fmt"

	"github.com/hizo/hizo/crypto/identity"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/fsm"
)

func VerifySignature(m fsm.Member, message, signature []byte) error {
	if err := identity.Verify(m.Key, message, signature); err != nil {
		return fmt.Errorf("member %s: %w", m.ID, err)
	}
	return nil
}

// ComputeMAC makes the MAC of a record, with the cluster's present key for MACs.
func ComputeMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed) ([]byte, error) {
	return ring.MAC(cl.MACGeneration, record.MACDomain(), record.MACBody())
}

func VerifyMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed, mac []byte) error {
	return ring.VerifyMAC(cl.MACGeneration, record.MACDomain(), record.MACBody(), mac)
}

// IsTrusted says whether a member takes part. The others only follow the log.
func IsTrusted(m fsm.Member) bool { return m.Approved && !m.Quarantined }
