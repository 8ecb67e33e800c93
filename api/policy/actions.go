package policy

import "slices"

// Action is what a principal wants to do. Its text is the identifier of the Cedar action:
// Hizo::Action::"reveal".
type Action string

// Actions on secrets. Custom policies apply only to these. All other actions are governed by the
// shipped policies alone, so no custom policy can lock out SecurityEngineers or let others manage
// the cluster.
const (
	Reveal   Action = "reveal"   // on a Secret: plaintext to the caller
	Inject   Action = "inject"   // on a Secret: a value, encrypted to an execution key
	Put      Action = "put"      // on a Secret
	List     Action = "list"     // on a Vault: names, never values
	Versions Action = "versions" // on a Secret: version numbers and stages
	Delete   Action = "delete"   // on a Secret
	Undelete Action = "undelete" // on a Secret
	Destroy  Action = "destroy"  // on a Secret
	Open     Action = "open"     // on a Pipeline: one of its sealed values or ID tokens, encrypted to an execution key
)

// Actions on watches and consumers. Custom policies decide about them too. If no policy mentions
// Watch or Consume, Inject decides: a workload that gets a value may learn that there is a new one,
// and may report which one it uses.
const (
	Watch        Action = "watch"         // on a Secret, on a Vault, or on the caller: its pipeline
	Consume      Action = "consume"       // on a Secret, or on the caller: removing its consumer
	ConsumerList Action = "consumer.list" // on a Vault
)

// Actions on vaults.
const (
	VaultCreate Action = "vault.create" // on the Vault, which does not exist yet
	VaultList   Action = "vault.list"   // on the System
)

// Actions on identities: on the System or on the User, Workload or Role.
const (
	UserCreate       Action = "user.create"
	UserList         Action = "user.list"
	UserDisable      Action = "user.disable"
	PasswordSet      Action = "password.set" // on the User; anybody may set their own
	RoleGrant        Action = "role.grant"   // on the Role; see CanGrant
	RoleRevoke       Action = "role.revoke"
	RoleList         Action = "role.list"
	WorkloadCreate   Action = "workload.create"
	WorkloadList     Action = "workload.list"
	WorkloadSecretID Action = "workload.secret-id"
	CertificateIssue Action = "certificate.issue"
	TokenRevoke      Action = "token.revoke" // on the token's owner; anybody may revoke their own
	TokenRenew       Action = "token.renew"  // on the token's owner; own tokens only
	WhoAmI           Action = "whoami"       // on the System
)

// Actions on one-time links and passkeys: on the User.
const (
	LinkCreate    Action = "link.create"
	PasskeyEnroll Action = "passkey.enroll" // always on the caller; takes a link too
	PasskeyList   Action = "passkey.list"   // anybody may list and revoke their own
	PasskeyRevoke Action = "passkey.revoke"
)

// Actions of the overview, on the System. Everyone has them; the caller's other permissions
// determine the response.
const (
	Now  Action = "now"
	Find Action = "find"
)

// Actions on policies: on the System. PolicyExplain is on the principal that the question is about.
const (
	PolicyPut     Action = "policy.put"
	PolicyList    Action = "policy.list"
	PolicyGet     Action = "policy.get"
	PolicyDelete  Action = "policy.delete"
	PolicyExplain Action = "policy.explain" // anybody may ask about themselves
)

// Actions on the audit log: on the System.
const (
	AuditRead   Action = "audit.read" // tail and search
	AuditExport Action = "audit.export"
	AuditProve  Action = "audit.prove"
	AuditVerify Action = "audit.verify" // checkpoints and consistency proofs
)

// Actions on the cluster: on the System or a Node. There is none for unsealing, because a valid
// share is enough.
const (
	ClusterStatus     Action = "cluster.status"
	ClusterMembers    Action = "cluster.members"
	ClusterJoinToken  Action = "cluster.join-token"
	ClusterAttest     Action = "cluster.attest"
	ClusterApprove    Action = "cluster.approve"
	ClusterRemove     Action = "cluster.remove"
	ClusterQuarantine Action = "cluster.quarantine"
	ClusterLift       Action = "cluster.lift" // ends a quarantine
	ClusterSeal       Action = "cluster.seal"
	ClusterPromote    Action = "cluster.promote"
	ClusterDemote     Action = "cluster.demote"
	ClusterTransfer   Action = "cluster.transfer-leader"
	ClusterTime       Action = "cluster.correct-time"
	ClusterConfigure  Action = "cluster.configure" // the membership settings
)

// Actions on pipelines: on the Pipeline, PipelineList on the System.
const (
	PipelineCreate     Action = "pipeline.create"
	PipelineList       Action = "pipeline.list"
	PipelineShow       Action = "pipeline.show"
	PipelineGrant      Action = "pipeline.grant" // identities, references and new variables
	PipelineSet        Action = "pipeline.set"   // sealed values of variables that are confirmed
	PipelineDelete     Action = "pipeline.delete"
	PipelineKey        Action = "pipeline.key" // the public key
	PipelineRotateKey  Action = "pipeline.rotate-key"
	PipelineRevokeSeal Action = "pipeline.revoke-seal"
	PipelineReseal     Action = "pipeline.reseal"
)

// Actions on leases. Custom policies decide about the first one too.
const (
	Lease           Action = "lease"           // on a LeaseRole: get a lease, and renew it
	LeaseRolePut    Action = "lease.role.put"  // on the LeaseRole
	LeaseRoleList   Action = "lease.role.list" // on the System, or on the LeaseRole that is shown
	LeaseRoleDelete Action = "lease.role.delete"
	LeaseList       Action = "lease.list"   // on the System, or on the owner: anybody may list their own
	LeaseRevoke     Action = "lease.revoke" // on the System, or on the owner: anybody may revoke their own
	LeaseDeadList   Action = "lease.dead.list"
	LeaseDeadRetry  Action = "lease.dead.retry"
	LeaseDeadClear  Action = "lease.dead.clear"
)

// leaseActions returns the actions on leases that only shipped policies decide about.
func leaseActions() []Action {
	return []Action{
		LeaseRolePut, LeaseRoleList, LeaseRoleDelete, LeaseList, LeaseRevoke, LeaseDeadList, LeaseDeadRetry,
		LeaseDeadClear,
	}
}

// Actions on rotations: on the Secret, RotationList on the System or a Vault.
const (
	RotationSet    Action = "rotation.set"
	RotationUse    Action = "rotation.use" // on the Secret that has the admin credential of a rotation
	RotationList   Action = "rotation.list"
	RotationShow   Action = "rotation.show" // status and history
	RotationRun    Action = "rotation.run"
	RotationPause  Action = "rotation.pause" // and resume
	RotationDelete Action = "rotation.delete"
)

func rotationActions() []Action {
	return []Action{RotationSet, RotationUse, RotationList, RotationShow, RotationRun, RotationPause, RotationDelete}
}

// Actions on the cluster's own keys: on the System, VaultRotateKey on the Vault.
const (
	VaultRotateKey Action = "vault.rotate-key"
	KeysRotate     Action = "keys.rotate"
	KeysSchedule   Action = "keys.schedule"
	KeysList       Action = "keys.list"
	KeysConfirm    Action = "keys.confirm"   // get the new share files of the operators, and confirm them
	KeysOperators  Action = "keys.operators" // change the operators or the threshold
)

// keyActions returns those above.
func keyActions() []Action {
	return []Action{VaultRotateKey, KeysRotate, KeysSchedule, KeysList, KeysConfirm, KeysOperators}
}

// Actions on backups: on the System. There is none for verifying and restoring, because the
// operators' shares open a backup.
const (
	BackupCreate Action = "backup.create"
	BackupList   Action = "backup.list"
)

// IDTokenPublish reports the keys for ID tokens as published. It is an action on the System.
const IDTokenPublish Action = "id-token.publish"

// AuditReleases asks the audit log who got which value. It is an action on the System.
const AuditReleases Action = "audit.releases"

// Actions on audit sinks and the retention: on the System.
const (
	SinkTry      Action = "sink.try"
	SinkPut      Action = "sink.put"    // proposes
	SinkDelete   Action = "sink.delete" // proposes
	RetentionSet Action = "retention.set"
	SinkConfirm  Action = "sink.confirm" // a change of a sink or of the retention
	SinkCancel   Action = "sink.cancel"
	SinkList     Action = "sink.list" // also status and retention
	SinkResend   Action = "sink.resend"
)

// Actions returns every action, in the order of this file.
func Actions() []Action {
	return slices.Concat(secretActions(), leaseActions(), keyActions(), rotationActions(), federationActions(),
		[]Action{
			Now, Find, VaultCreate, VaultList,
			UserCreate, UserList, UserDisable, PasswordSet, RoleGrant, RoleRevoke, RoleList,
			WorkloadCreate, WorkloadList, WorkloadSecretID, CertificateIssue,
			TokenRevoke, TokenRenew, WhoAmI,
			LinkCreate, PasskeyEnroll, PasskeyList, PasskeyRevoke,
			PolicyPut, PolicyList, PolicyGet, PolicyDelete, PolicyExplain,
			AuditRead, AuditExport, AuditProve, AuditVerify,
			ClusterStatus, ClusterMembers, ClusterJoinToken, ClusterAttest, ClusterApprove,
			ClusterRemove, ClusterQuarantine, ClusterLift, ClusterSeal,
			ClusterPromote, ClusterDemote, ClusterTransfer, ClusterTime, ClusterConfigure,
			UpstreamPut, UpstreamCheck, UpstreamList, UpstreamDelete,
			BackupCreate, BackupList, IDTokenPublish,
			SinkTry, SinkPut, SinkDelete, RetentionSet, SinkConfirm, SinkCancel, SinkList, SinkResend,
			PipelineCreate, PipelineList, PipelineShow, PipelineGrant, PipelineSet, PipelineDelete,
			PipelineKey, PipelineRotateKey, PipelineRevokeSeal, PipelineReseal,
			AuditReleases,
		})
}

// IsAction reports whether an action exists.
func IsAction(a Action) bool { return slices.Contains(Actions(), a) }

// secretActions are the actions that custom policies decide about.
func secretActions() []Action {
	return []Action{
		Reveal, Inject, Put, List, Versions, Delete, Undelete, Destroy, Open, Lease,
		Watch, Consume, ConsumerList, Connect,
	}
}

// grantableActions are the actions that a custom policy can permit to principals to whom the
// shipped policies do not permit them.
func grantableActions() []Action {
	return []Action{Inject, List, Versions, Lease, Watch, Consume, ConsumerList, Connect}
}
