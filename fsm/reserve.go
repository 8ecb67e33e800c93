package fsm

import (
	"slices"
	"strings"

	"github.com/hizo/hizo/fsm/internal/db"
)

// reserveRoles are the roles of administrators, who may use the disk reserve.
var reserveRoles = []string{RoleSecurityEngineer, "Operator", "Auditor"}

// MayUseReserve reports whether a command may be proposed although all disks are nearly full. Such
// commands keep the cluster running, or let an administrator log in, read metadata, revoke access
// and free space. Other clients can cause only ConsumerHeartbeats, whose rate the leader sets.
func (s *Store) MayUseReserve(cmd *Command) bool {
	byNode := strings.HasPrefix(cmd.Principal, "node/")
	switch body := cmd.Body.(type) {
	case *AccessApprove, *LinkApprove: // break-glass access; proposed only with a valid share of a key holder
		return true
	case *Enroll:
		return len(body.Roles) > 0
	case
		// the clock, unsealing and the signing of the audit log
		*Tick, *ClockJump, *ShareRelease, *Unsealed, *Recovered, *Checkpoint,
		*DealPropose, *DealCommit, *DealAbort, *DealRetire,
		// archiving and pruning the audit log
		*SinkAdvance, *SinkEnact, *ArchiveObject, *AuditPrune,
		// keeping running jobs registered, so that rotations still wait for them afterwards
		*ConsumerHeartbeats,
		// dropping the users of revoked leases, and the rotation steps that package rotate does not
		// postpone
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
		// replacing nodes by ones with larger disks, and repairing the clock
		*JoinTokenPut, *MemberJoin, *MemberApprove, *MemberUpdate, *MemberRemove, *MemberVote, *ClockCorrect:
		return byNode || slices.ContainsFunc(s.Roles(cmd.Principal), func(b RoleBinding) bool {
			return slices.Contains(reserveRoles, b.Role)
		})
	}
	return false
}

// Garbage counts the events that leave unused data on the disk. Its fields only grow, until the
// database is reopened.
type Garbage struct {
	Values      uint64 // secret values that were deleted; they take space until CompactDeleted has run
	Compactions int64  // compactions; the files that they replaced take space while a snapshot has them
}

// Garbage returns the current counts.
func (s *Store) Garbage() Garbage {
	return Garbage{Values: s.deletedValues.Load(), Compactions: pebbleMetrics(s).Compact.Count}
}

// CompactDeleted does one step of removing deleted secret values from the database's files, and
// reports whether there was anything to do. It considers only deletions that have been flushed, for
// example by a snapshot. A step needs free space for the values that share files with deleted ones.
func (s *Store) CompactDeleted() (bool, error) {
	d := s.acquire()
	if d == nil {
		return false, errClosed
	}
	defer d.Release()
	return d.CompactTombstones(db.KeyRange{From: []byte(prefixData), To: []byte(prefixData + "\xff")})
}
