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

// ComputeMAC returns the MAC of a record under the cluster's current MAC key.
func ComputeMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed) ([]byte, error) {
	return ring.MAC(cl.MACGeneration, record.MACDomain(), record.MACBody())
}

func VerifyMAC(ring *keyring.Keyring, cl fsm.Cluster, record fsm.MACed, mac []byte) error {
	return ring.VerifyMAC(cl.MACGeneration, record.MACDomain(), record.MACBody(), mac)
}

// IsTrusted reports whether a member is approved and not quarantined. An untrusted member only
// replicates the log.
func IsTrusted(m fsm.Member) bool { return m.Approved && !m.Quarantined }
