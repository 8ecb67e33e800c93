package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"time"

	"github.com/hizo/hizo/crypto/seal/attest"
	"github.com/hizo/hizo/fsm"
)

// KeyManager is the part of a node's key management that other packages may use. It gives no access
// to the root key or to shares. The methods are documented at keys.Manager.
type KeyManager interface {
	// Methods for unsealing the node with the shares of key holders.
	Progress() UnsealProgress
	CheckShare(text string) (ShareHolder, error)
	SubmitShare(ctx context.Context, text string) (UnsealProgress, error)

	// Methods for key rotation. The caller must authorize and propose any Raft log record that they
	// return.
	CheckRotatable(subject string) error
	VaultKeyBody(vault string) (fsm.KeyAdd, error)
	KeyHoldersBody(recipients []string, threshold int) (fsm.KeyHoldersPropose, error)

	// The certificate authority, and TLS for clients.
	SignByCA(statement []byte) ([]byte, error)
	IssueClientCertificate(principal string, request []byte, ttl time.Duration) ([]byte, fsm.Certificate, error)
	ServingKey() [32]byte
	ClientCertificate() (*tls.Certificate, error)
}

// MembershipManager is the part of a node's membership management that other packages may use. The
// methods are documented at membership.Manager.
type MembershipManager interface {
	Join(ctx context.Context, token string) error
	Attest(ctx context.Context, m fsm.Member, roots *x509.CertPool) (attest.Result, error)
	Stabilize() time.Duration

	// Methods for membership changes. They return Raft log records, which the caller must authorize
	// and propose.
	NewJoinToken(node string, fingerprint [32]byte, ttl time.Duration, nonVoter bool) (string, fsm.JoinTokenPut, error)
	ApproveBody(id string, key []byte) (fsm.MemberApprove, error)
	QuarantineBody(id string, on bool) (fsm.Quarantine, error)
	VoteBody(id string, voter bool) (fsm.MemberVote, error)
	MembershipBody(m fsm.Membership) (fsm.MembershipSet, error)

	// Checks that prevent a membership change from costing the cluster its quorum.
	CheckQuorumWithout(ctx context.Context, id string, removed bool) error
	IsLastTrustedVoter(id string) bool
	VoterReadSet() []string
}
