package cluster

import (
	"context"
	"crypto/x509"
	"iter"
	"time"

	"github.com/hizo/hizo/cluster/internal/checkpoint"
	"github.com/hizo/hizo/cluster/internal/directory"
	"github.com/hizo/hizo/cluster/internal/keys"
	"github.com/hizo/hizo/cluster/internal/membership"
	"github.com/hizo/hizo/cluster/internal/replica"
	"github.com/hizo/hizo/cluster/peerpb"
	"github.com/hizo/hizo/fsm"
)

// These aliases export types from the internal packages. See the original declarations for
// documentation.
type (
	Config              = replica.Config
	Transport           = replica.Transport
	Profile             = replica.Profile
	Peer                = directory.Peer
	Directory           = directory.Directory
	Gossip              = replica.Gossip
	GossipConfig        = replica.GossipConfig
	StartGossip         = replica.StartGossip
	DiskStatus          = replica.DiskStatus
	Leader              = replica.Leader
	LeaderInfo          = replica.LeaderInfo
	Term                = replica.Term
	Released            = replica.Released
	NotLeaderError      = replica.NotLeaderError
	UnknownOutcomeError = replica.UnknownOutcomeError
	CodeError           = replica.CodeError

	ShareHolder    = keys.ShareHolder
	UnsealProgress = keys.UnsealProgress

	Lag         = membership.Lag
	QuorumError = membership.QuorumError
	Observation = membership.Observation

	Report   = peerpb.Report
	Services = peerpb.Services
)

// Errors that the methods of Node return. See the original declarations for documentation.
var (
	ErrSealed             = replica.ErrSealed
	ErrNotInitialized     = replica.ErrNotInitialized
	ErrAlreadyInitialized = replica.ErrAlreadyInitialized
	ErrOverloaded         = replica.ErrOverloaded
	ErrTooLarge           = replica.ErrTooLarge
	ErrClockSkew          = replica.ErrClockSkew
	ErrShutdown           = replica.ErrShutdown
	ErrCommand            = replica.ErrCommand
	ErrNotAllowed         = replica.ErrNotAllowed
	ErrJoinToken          = replica.ErrJoinToken
	ErrUnknownMember      = replica.ErrUnknownMember
	ErrNoNodeShares       = replica.ErrNoNodeShares
	ErrCheckpoint         = replica.ErrCheckpoint
	ErrDiskFull           = replica.ErrDiskFull
	ErrTooOld             = replica.ErrTooOld
	ErrOldFormat          = replica.ErrOldFormat

	ErrCSR            = keys.ErrCSR
	ErrNoRecipients   = keys.ErrNoRecipients
	ErrRootKeyRotated = keys.ErrRootKeyRotated

	ErrLeadershipTransfer = membership.ErrLeadershipTransfer

	ErrBackupUnsigned = checkpoint.ErrBackupUnsigned
)

// Raft timing profiles.
const (
	LAN = replica.LAN
	WAN = replica.WAN
)

// DefaultReserve is a server's default for Config.DiskReserve, in bytes.
const DefaultReserve = replica.DefaultReserve

// ServerName is the DNS name in the client-facing certificate of every node.
const ServerName = keys.ServerName

// NewDirectory returns an empty Directory.
func NewDirectory() *Directory { return directory.New() }

// NewTerm returns a Term that commits records through the given leader. The records are valid only
// in Raft term `number`. If `number` is 0, they are valid in any term.
func NewTerm(leader Leader, number uint64, now func() time.Time) *Term {
	return replica.NewTerm(leader, number, now)
}

// WipeReleased overwrites the decrypted secret values in list with zeros.
func WipeReleased(list []Released) { replica.WipeReleased(list) }

// Every returns an iterator that yields once per interval until ctx is done.
func Every(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return replica.Every(ctx, interval)
}

// Pause waits for d. It returns false if ctx is done first.
func Pause(ctx context.Context, d time.Duration) bool { return replica.Pause(ctx, d) }

// CheckFormat returns ErrOldFormat if dataDir was written in an unsupported pre-release format. It
// writes nothing.
func CheckFormat(dataDir string) error { return replica.CheckFormat(dataDir) }

// BoundToSeal reports whether dataDir holds the data of a cluster member. Such data can be
// decrypted only with that member's seal device.
func BoundToSeal(dataDir string) bool { return replica.BoundToSeal(dataDir) }

// OriginOf returns the name of the cluster's audit log, as it appears in checkpoints.
func OriginOf(cl fsm.Cluster) string { return checkpoint.OriginOf(cl) }

// IsClientName reports whether s is a valid entry for Config.ClientNames.
func IsClientName(s string) bool { return keys.IsClientName(s) }

// ParseCertificate parses the first certificate of a PEM chain, such as fsm.Member.ClientCert.
func ParseCertificate(chain []byte) (*x509.Certificate, error) { return keys.ParseCertificate(chain) }

// NextKeyRotation returns the next scheduled rotation of k in Unix milliseconds, or 0 if k has no
// schedule.
func NextKeyRotation(k fsm.KeyRotation, after time.Time) (int64, error) {
	return keys.NextKeyRotation(k, after)
}
