package inject

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/crypto/aad"
	"github.com/hizo/hizo/crypto/hybrid"
)

const upstreamDomain = "hizo/upstream/v1"

// UpstreamTarget is like Target, but for the credential of an upstream server. The credential is
// sent to a credential proxy (broker), which connects to that server for a job.
type UpstreamTarget struct {
	Cluster   string // cluster ID as 32 hex digits
	Principal string // recipient, such as "workload/train"
	Upstream  name.Upstream
}

// Info returns the HPKE info that binds a ciphertext to t.
func (t UpstreamTarget) Info() []byte {
	b := aad.AppendString(nil, upstreamDomain)
	b = aad.AppendString(b, t.Cluster)
	b = aad.AppendString(b, t.Principal)
	return aad.AppendString(b, t.Upstream.String())
}

// SealUpstream encrypts the address and the credential as one message, so that an attacker cannot
// pair the credential with another address.
func SealUpstream(executionKey []byte, t UpstreamTarget, r *hizov1.UpstreamRelease) ([]byte, error) {
	plain, err := proto.Marshal(r)
	defer clear(plain)
	if err != nil {
		return nil, err
	}
	return hybrid.Seal(executionKey, t.Info(), plain)
}

// OpenUpstream decrypts the result of SealUpstream for the same target. The caller must clear the
// returned secret fields after use.
func OpenUpstream(key *hybrid.Key, t UpstreamTarget, sealed []byte) (*hizov1.UpstreamRelease, error) {
	plain, err := key.Open(sealed, t.Info())
	if err != nil {
		return nil, fmt.Errorf("open the upstream %s: %w", t.Upstream, err)
	}
	defer plain.Wipe()
	r := &hizov1.UpstreamRelease{}
	return r, proto.Unmarshal(plain.Reveal(), r)
}
