package policy

import "slices"

// Action is what a principal wants to do. Its text is the identifier of the Cedar action:
// Hizo::Action::"reveal".
type Action string

// Actions on secrets. Custom policies apply to these. Administrative actions are governed by the
// shipped (built-in) policies alone, so no custom policy can lock out SecurityEngineers or let
// others manage the cluster.
const (
	Reveal   Action = "reveal"   // return a Secret's plaintext to the caller
	Inject   Action = "inject"   // deliver a Secret's value, encrypted to a job's ephemeral key
	Put      Action = "put"      // write a new version of a Secret
	List     Action = "list"     // list the names of the secrets in a Vault
	Versions Action = "versions" // list a Secret's version numbers and stages
	Delete   Action = "delete"   // soft-delete a version of a Secret
	Undelete Action = "undelete" // restore a deleted version of a Secret
	Destroy  Action = "destroy"  // permanently destroy a version of a Secret
	Open     Action = "open"     // deliver a Pipeline's encrypted variable or ID token to a job
)

// Actions on watches and consumers. Custom policies apply to these actions too. If no policy
// mentions Watch or Consume, the decision for Inject is used: a workload that gets a value may
// learn of new versions, and may report which version it uses.
const (
	Watch        Action = "watch"         // resource: a Secret, a Vault, or the caller when it watches its pipeline
	Consume      Action = "consume"       // resource: a Secret, or the caller when it unregisters its consumer
	ConsumerList Action = "consumer.list" // resource: a Vault
)

// Actions on vaults.
const (
	VaultCreate Action = "vault.create" // resource: the Vault to be created
	VaultList   Action = "vault.list"   // resource: the System
)

// Actions on identities. Their resource is the System, or the affected User, Workload or Role.
const (
	UserCreate       Action = "user.create"
	UserList         Action = "user.list"
	UserDisable      Action = "user.disable"
	PasswordSet      Action = "password.set" // resource: the User; all users can set their own password
	RoleGrant        Action = "role.grant"   // resource: the Role; see CanGrant
	RoleRevoke       Action = "role.revoke"
	RoleList         Action = "role.list"
	WorkloadCreate   Action = "workload.create"
	WorkloadList     Action = "workload.list"
	WorkloadSecretID Action = "workload.secret-id"
	CertificateIssue Action = "certificate.issue"
	TokenRevoke      Action = "token.revoke" // resource: the token's owner; anyone can revoke their own tokens
	TokenRenew       Action = "token.renew"  // resource: the token's owner, who must be the caller
	WhoAmI           Action = "whoami"       // resource: the System
)

// Actions on one-time links and passkeys. Their resource is the User.
const (
	LinkCreate    Action = "link.create"
	PasskeyEnroll Action = "passkey.enroll" // resource: always the caller, who also needs a one-time link
	PasskeyList   Action = "passkey.list"   // all users can list and revoke their own passkeys
	PasskeyRevoke Action = "passkey.revoke"
)

// Actions of the overview. Their resource is the System. Everyone is allowed to perform them, but
// the caller's other permissions determine the response.
const (
	Now  Action = "now"
	Find Action = "find"
)

// Actions on policies. Their resource is the System, except that PolicyExplain's is the principal
// whose access is explained.
const (
	PolicyPut     Action = "policy.put"
	PolicyList    Action = "policy.list"
	PolicyGet     Action = "policy.get"
	PolicyDelete  Action = "policy.delete"
	PolicyExplain Action = "policy.explain" // anyone can ask about their own access
)

// Actions on the audit log. Their resource is the System.
const (
	AuditRead   Action = "audit.read" // tail and search the audit log
	AuditExport Action = "audit.export"
	AuditProve  Action = "audit.prove"
	AuditVerify Action = "audit.verify" // read checkpoints and consistency proofs
)

// Actions on the cluster. Their resource is the System or a Node. Unsealing has no action, because
// a valid Shamir share authorizes it.
const (
	ClusterStatus     Action = "cluster.status"
	ClusterMembers    Action = "cluster.members"
	ClusterJoinToken  Action = "cluster.join-token"
	ClusterAttest     Action = "cluster.attest"
	ClusterApprove    Action = "cluster.approve"
	ClusterRemove     Action = "cluster.remove"
	ClusterQuarantine Action = "cluster.quarantine"
	ClusterLift       Action = "cluster.lift" // end a node's quarantine
	ClusterSeal       Action = "cluster.seal"
	ClusterPromote    Action = "cluster.promote"
	ClusterDemote     Action = "cluster.demote"
	ClusterTransfer   Action = "cluster.transfer-leader"
	ClusterTime       Action = "cluster.correct-time"
	ClusterConfigure  Action = "cluster.configure" // change the membership settings
)

// Actions on pipelines. Their resource is the Pipeline, except that PipelineList's is the System.
const (
	PipelineCreate     Action = "pipeline.create"
	PipelineList       Action = "pipeline.list"
	PipelineShow       Action = "pipeline.show"
	PipelineGrant      Action = "pipeline.grant" // change a pipeline's identities and references, or add variables
	PipelineSet        Action = "pipeline.set"   // set encrypted values of already confirmed variables
	PipelineDelete     Action = "pipeline.delete"
	PipelineKey        Action = "pipeline.key" // read the pipeline's public key
	PipelineRotateKey  Action = "pipeline.rotate-key"
	PipelineRevokeSeal Action = "pipeline.revoke-seal"
	PipelineReseal     Action = "pipeline.reseal"
)

// Actions on leases. Custom policies apply only to Lease.
const (
	Lease           Action = "lease"           // obtain and renew a lease; resource: the LeaseRole
	LeaseRolePut    Action = "lease.role.put"  // resource: the LeaseRole
	LeaseRoleList   Action = "lease.role.list" // resource: the System, or the LeaseRole to show
	LeaseRoleDelete Action = "lease.role.delete"
	LeaseList       Action = "lease.list"   // resource: the System or the owner; anyone can list their own leases
	LeaseRevoke     Action = "lease.revoke" // resource: the System or the owner; anyone can revoke their own leases
	LeaseDeadList   Action = "lease.dead.list"
	LeaseDeadRetry  Action = "lease.dead.retry"
	LeaseDeadClear  Action = "lease.dead.clear"
)

// leaseActions returns the lease actions that only the shipped policies govern.
func leaseActions() []Action {
	return []Action{
		LeaseRolePut, LeaseRoleList, LeaseRoleDelete, LeaseList, LeaseRevoke, LeaseDeadList, LeaseDeadRetry,
		LeaseDeadClear,
	}
}

// Actions on rotations. Their resource is the Secret, except that RotationList's is the System or a
// Vault.
const (
	RotationSet    Action = "rotation.set"
	RotationUse    Action = "rotation.use" // use a Secret as the admin credential of a rotation
	RotationList   Action = "rotation.list"
	RotationShow   Action = "rotation.show" // show a rotation's status and history
	RotationRun    Action = "rotation.run"
	RotationPause  Action = "rotation.pause" // pause or resume a rotation
	RotationDelete Action = "rotation.delete"
)

func rotationActions() []Action {
	return []Action{RotationSet, RotationUse, RotationList, RotationShow, RotationRun, RotationPause, RotationDelete}
}

// Actions on the cluster's own keys. Their resource is the System, except that VaultRotateKey's is
// the Vault.
const (
	VaultRotateKey Action = "vault.rotate-key"
	KeysRotate     Action = "keys.rotate"
	KeysSchedule   Action = "keys.schedule"
	KeysList       Action = "keys.list"
	KeysConfirm    Action = "keys.confirm"   // fetch and confirm the key holders' new Shamir share files
	KeysOperators  Action = "keys.operators" // change the key holders or the Shamir threshold
)

// keyActions returns the actions on the cluster's own keys.
func keyActions() []Action {
	return []Action{VaultRotateKey, KeysRotate, KeysSchedule, KeysList, KeysConfirm, KeysOperators}
}

// Actions on backups. Their resource is the System. Verifying and restoring have no action, because
// they require the key holders' Shamir shares to decrypt the backup.
const (
	BackupCreate Action = "backup.create"
	BackupList   Action = "backup.list"
)

// IDTokenPublish is the action of reporting that the ID token keys are published. Its resource is
// the System.
const IDTokenPublish Action = "id-token.publish"

// AuditReleases is the action of querying the audit log for who received which value. Its resource
// is the System.
const AuditReleases Action = "audit.releases"

// Actions on audit sinks and audit retention. Their resource is the System.
const (
	SinkTry      Action = "sink.try"
	SinkPut      Action = "sink.put"    // propose adding or changing a sink; see SinkConfirm
	SinkDelete   Action = "sink.delete" // propose deleting a sink; see SinkConfirm
	RetentionSet Action = "retention.set"
	SinkConfirm  Action = "sink.confirm" // confirm a proposed change to a sink or to the retention
	SinkCancel   Action = "sink.cancel"
	SinkList     Action = "sink.list" // list sinks, and show their status and the retention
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

// secretActions returns the actions to which custom policies apply.
func secretActions() []Action {
	return []Action{
		Reveal, Inject, Put, List, Versions, Delete, Undelete, Destroy, Open, Lease,
		Watch, Consume, ConsumerList, Connect,
	}
}

// grantableActions returns the actions that a custom policy can permit beyond what the shipped
// policies permit.
func grantableActions() []Action {
	return []Action{Inject, List, Versions, Lease, Watch, Consume, ConsumerList, Connect}
}
