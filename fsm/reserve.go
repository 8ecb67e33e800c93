package fsm

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm/internal/db"
)

// reserveRoles are the administrator roles. Their holders may use the disk reserve, the space that
// is kept free for when the disks are nearly full.
var reserveRoles = []string{RoleSecurityEngineer, "Operator", "Auditor"}

// MayUseReserve reports whether a command may be proposed while all disks are nearly full. The
// allowed commands keep the cluster running, or let an administrator log in, read metadata, revoke
// access and free space. The only command that other clients can trigger is ConsumerHeartbeats, and
// the leader controls its rate.
func (s *Store) MayUseReserve(cmd *Command) bool {
	byNode := strings.HasPrefix(cmd.Principal, "node/")
	switch body := cmd.Body.(type) {
	case *AccessApprove, *LinkApprove: // break-glass access; proposed only with a valid share of a key holder
		return true
	case *Enroll:
		return len(body.Roles) > 0
	case
		// These commands advance cluster time, unseal nodes and sign the audit log.
		*Tick, *ClockJump, *ShareRelease, *Unsealed, *Recovered, *Checkpoint,
		*DealPropose, *DealCommit, *DealAbort, *DealRetire,
		*RootKeyRotate, // makes the share of a removed member useless
		// archiving and pruning the audit log
		*SinkAdvance, *SinkEnact, *ArchiveObject, *AuditPrune,
		// Heartbeats keep running jobs registered as consumers, so that rotations still wait for
		// those jobs once there is free space again.
		*ConsumerHeartbeats,
		// These commands drop the database users of revoked leases, and run the rotation steps that
		// package rotate does not postpone while the disks are full.
		*ReadVersions, *LeaseSweep, *LeaseOutcomes, *RotationStep, *RotationFail, *RotationUse, *AccessReview:
		return byNode
	case
		nil, // only audit records, as for a request that reads metadata
		// logging in
		*Login, *SSOLogin, *LinkLogin, *Link, *PasskeysSet, *PasskeyUse, *TokenRenew,
		// freeing space
		*SecretDelete, *SecretDestroy, *SecretPurge,
		*Retention, *SinkPropose, *SinkConfirm, *SinkCancel, *SinkEnactNow, *SinkResend,
		// revoking and deleting
		*PrincipalDisable, *PrincipalStop, *RoleRevoke, *TokenRevoke, *CredentialRevoke, *PolicyDelete,
		*PipelineDelete, *PipelineUsersSet, *EncryptedVariableRevocation, *IssuerDelete, *ClaimBindingDelete,
		*RotationDelete, *RotationPause, *LeaseRoleDelete, *LeaseRevoke, *LeaseRetry, *LeaseForget,
		*SSODelete, *SSOUnbind, *UpstreamDelete, *IDProviderDelete, *Quarantine, *SealFlag, *ShareRemove,
		*VaultDelete,
		// These commands replace nodes with nodes that have larger disks, and correct cluster time.
		*JoinTokenPut, *MemberJoin, *MemberApprove, *MemberUpdate, *MemberRemove, *MemberVote, *ClockCorrect:
		return byNode || slices.ContainsFunc(s.Roles(cmd.Principal), func(b RoleBinding) bool {
			return slices.Contains(reserveRoles, b.Role)
		})
	}
	return false
}

// Garbage counts the events that leave reclaimable data on the disk. The counters only increase
// while the database is open, and are reset when it is reopened.
type Garbage struct {
	Values      uint64 // secret values that were deleted; they take space until CompactDeleted has run
	Compactions int64  // compactions; the files that they replaced take space while a snapshot has them
}

// Garbage returns the current counts.
func (s *Store) Garbage() Garbage {
	return Garbage{Values: s.deletedValues.Load(), Compactions: pebbleMetrics(s).Compact.Count}
}

// CompactDeleted runs one compaction step that removes deleted secret values from the database's
// files. It reports whether it found anything to compact. It sees only deletions that have been
// flushed to disk, for example by a snapshot. A step needs enough free space to rewrite the live
// values in the affected files.
func (s *Store) CompactDeleted() (bool, error) {
	d := s.acquire()
	if d == nil {
		return false, errClosed
	}
	defer d.Release()
	return d.CompactTombstones(db.KeyRange{From: []byte(prefixData), To: []byte(prefixData + "\xff")})
}
