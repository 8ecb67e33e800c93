package policy

import "slices"

// Action is what a principal wants to do. Its text is the identifier of the Cedar action:
// Hizo::Action::"reveal".
type Action string

// Actions on secrets. Custom policies apply to these actions, but not to administrative actions. A
// custom policy therefore cannot lock out SecurityEngineers or let others manage the cluster.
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

// Actions for watching secrets and for tracking their consumers (the clients that use them). Custom
// policies apply to these actions. If no policy mentions Watch or Consume, these two actions are
// allowed whenever Inject is.
const (
	// The resource of Watch is a Secret or a Vault. When callers watch their own pipeline, the
	// resource is the caller's identity.
	Watch Action = "watch"
	// The resource of Consume is a Secret. When a consumer unregisters, the resource is the
	// caller's identity.
	Consume      Action = "consume"
	ConsumerList Action = "consumer.list" // resource: a Vault
)

// Actions on vaults.
const (
	VaultCreate   Action = "vault.create"   // resource: the Vault to be created
	VaultDelete   Action = "vault.delete"   // resource: the Vault
	VaultList     Action = "vault.list"     // resource: AnyVault
	VaultDelegate Action = "vault.delegate" // resource: the Vault
	VaultMaxAge   Action = "vault.max-age"  // resource: the Vault
	ShareAdd      Action = "share.add"      // resource: the Vault that gives access
	ShareRemove   Action = "share.remove"
	ShareList     Action = "share.list"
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

// Actions of the overview service. Their resource is the System. Everyone may perform these
// actions, but the response includes only what the caller has permission to see.
const (
	Status Action = "status"
	Search Action = "search"
)

// Actions on policies. Their resource is the System, except that PolicyExplain acts on the
// principal whose access is explained.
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

// Actions on the cluster. Their resource is the System or a Node. There is no action for unsealing,
// because possession of a valid Shamir share is the authorization.
const (
	ClusterStatus     Action = "cluster.status"
	ClusterMembers    Action = "cluster.members"
	ClusterJoinToken  Action = "cluster.join-token"
	ClusterAttest     Action = "cluster.attest"
	ClusterApprove    Action = "cluster.approve"
	ClusterRemove     Action = "cluster.remove"
	ClusterQuarantine Action = "cluster.quarantine"
	ClusterLift       Action = "cluster.lift" // release a node from quarantine
	ClusterSeal       Action = "cluster.seal"
	ClusterPromote    Action = "cluster.promote"
	ClusterDemote     Action = "cluster.demote"
	ClusterTransfer   Action = "cluster.transfer-leader"
	ClusterTime       Action = "cluster.correct-time"
	ClusterConfigure  Action = "cluster.configure" // change the membership settings
)

// Actions on pipelines. Their resource is the Pipeline. For PipelineList, however, it is a Vault
// or AnyVault.
const (
	PipelineCreate Action = "pipeline.create"
	PipelineList   Action = "pipeline.list"
	PipelineShow   Action = "pipeline.show"
	// PipelineGrant covers adding variables to a pipeline, changing who may run it, and changing
	// which secrets it references.
	PipelineGrant Action = "pipeline.grant"
	// PipelineSet sets the encrypted value of a variable that a SecurityEngineer has already added.
	PipelineSet             Action = "pipeline.set"
	PipelineDelete          Action = "pipeline.delete"
	PipelineKey             Action = "pipeline.key" // read the pipeline's public key
	PipelineRotateKey       Action = "pipeline.rotate-key"
	PipelineRevokeEncrypted Action = "pipeline.revoke-encrypted"
	PipelineReencrypt       Action = "pipeline.reencrypt"
)

// Actions on leases. Of these, custom policies apply only to the Lease action.
const (
	Lease        Action = "lease"          // obtain and renew a lease; resource: the LeaseRole
	LeaseRolePut Action = "lease.role.put" // resource: the LeaseRole
	// The resource of LeaseRoleList is the System when listing all roles, or a LeaseRole when
	// showing one role.
	LeaseRoleList   Action = "lease.role.list"
	LeaseRoleDelete Action = "lease.role.delete"
	// The resource of LeaseList is the System, a Vault or the lease's owner. Anyone can list their
	// own leases.
	LeaseList Action = "lease.list"
	// The resource of LeaseRevoke is the System, a Vault or the lease's owner. Anyone can revoke
	// their own leases.
	LeaseRevoke      Action = "lease.revoke"
	LeaseFailedList  Action = "lease.failed.list"
	LeaseFailedRetry Action = "lease.failed.retry"
	LeaseFailedClear Action = "lease.failed.clear"
)

// Actions on rotations. Their resource is the Secret. For RotationList, however, it is the System
// or a Vault.
const (
	RotationSet    Action = "rotation.set"
	RotationUse    Action = "rotation.use" // use a Secret as the admin credential of a rotation
	RotationList   Action = "rotation.list"
	RotationShow   Action = "rotation.show" // show a rotation's status and history
	RotationRun    Action = "rotation.run"
	RotationPause  Action = "rotation.pause" // pause or resume a rotation
	RotationDelete Action = "rotation.delete"
)

// Actions on the cluster's own keys. Their resource is the System. For VaultRotateKey, however, it
// is the Vault.
const (
	VaultRotateKey Action = "vault.rotate-key"
	KeysRotate     Action = "keys.rotate"
	KeysSchedule   Action = "keys.schedule"
	KeysList       Action = "keys.list"
	KeysConfirm    Action = "keys.confirm" // fetch and confirm the key holders' new Shamir share files
	KeysHolders    Action = "keys.holders" // change the key holders or the Shamir threshold
)

// Actions on backups. Their resource is the System. There are no actions for verifying or restoring
// a backup. Both are authorized by possession of the Shamir shares that decrypt it.
const (
	BackupCreate Action = "backup.create"
	BackupList   Action = "backup.list"
)

// IDTokenPublish is the action of telling the cluster that the public keys for its ID tokens have
// been published. Its resource is the System.
const IDTokenPublish Action = "id-token.publish"

// AuditReleases is the action of querying the audit log to find out who received which secret
// value. Its resource is the System.
const AuditReleases Action = "audit.releases"

// Actions on audit sinks and audit retention. Their resource is the System.
const (
	SinkTry      Action = "sink.try"
	SinkPut      Action = "sink.put"    // propose adding or changing a sink; see SinkConfirm
	SinkDelete   Action = "sink.delete" // propose deleting a sink; see SinkConfirm
	RetentionSet Action = "retention.set"
	SinkConfirm  Action = "sink.confirm" // confirm a proposed change to a sink or to the retention
	SinkCancel   Action = "sink.cancel"
	SinkList     Action = "sink.list" // list the sinks, with their status and the audit retention setting
	SinkResend   Action = "sink.resend"
)

// Actions returns every action.
func Actions() []Action { return slices.Concat(vaultActions, clusterActions) }

// vaultActions are the actions that are authorized with both the caller's cluster-wide roles and
// the caller's roles in the resource's vault. If the resource is a user, only cluster-wide roles
// apply, because a user belongs to no vault.
var vaultActions = append(secretActions(),
	VaultList, VaultMaxAge, ShareAdd, ShareRemove, ShareList, RoleGrant, RoleRevoke, RoleList,
	WorkloadCreate, WorkloadList, WorkloadSecretID, CertificateIssue, TokenRevoke, UserDisable,
	IssuerList, IssuerGet, BindingPut, BindingList, BindingGet, BindingDelete, BindingTest,
	PipelineCreate, PipelineList, PipelineShow, PipelineGrant, PipelineSet, PipelineDelete, PipelineKey,
	PipelineRotateKey, PipelineRevokeEncrypted, PipelineReencrypt,
	RotationSet, RotationUse, RotationList, RotationShow, RotationRun, RotationPause, RotationDelete,
	LeaseRolePut, LeaseRoleList, LeaseRoleDelete, LeaseList, LeaseRevoke,
	UpstreamPut, UpstreamCheck, UpstreamList, UpstreamDelete, PolicyExplain, AuditReleases,
)

// clusterActions are the actions that are authorized with the caller's cluster-wide roles only.
// Roles in a vault are ignored, even if the resource is in that vault.
var clusterActions = []Action{
	Status, Search, WhoAmI, TokenRenew, VaultCreate, VaultDelete, VaultDelegate, VaultRotateKey,
	UserCreate, UserList, PasswordSet, LinkCreate, PasskeyEnroll, PasskeyList, PasskeyRevoke,
	PolicyPut, PolicyList, PolicyGet, PolicyDelete, IssuerPut, IssuerDelete, IDTokenPublish,
	LeaseFailedList, LeaseFailedRetry, LeaseFailedClear,
	KeysRotate, KeysSchedule, KeysList, KeysConfirm, KeysHolders, BackupCreate, BackupList,
	AuditRead, AuditExport, AuditProve, AuditVerify,
	SinkTry, SinkPut, SinkDelete, RetentionSet, SinkConfirm, SinkCancel, SinkList, SinkResend,
	ClusterStatus, ClusterMembers, ClusterJoinToken, ClusterAttest, ClusterApprove, ClusterRemove,
	ClusterQuarantine, ClusterLift, ClusterSeal, ClusterPromote, ClusterDemote, ClusterTransfer, ClusterTime,
	ClusterConfigure,
}

// HasVaultScope reports whether roles in a vault can permit the action.
func (a Action) HasVaultScope() bool { return slices.Contains(vaultActions, a) }

// IsCustomizable reports whether custom policies apply to the action.
func (a Action) IsCustomizable() bool { return slices.Contains(secretActions(), a) }

// IsAction reports whether an action exists.
func IsAction(a Action) bool { return slices.Contains(Actions(), a) }

// secretActions returns the actions to which custom policies apply.
func secretActions() []Action {
	return []Action{
		Reveal, Inject, Put, List, Versions, Delete, Undelete, Destroy, Open, Lease,
		Watch, Consume, ConsumerList, Connect,
	}
}

// grantableActions returns the actions for which a custom policy can grant permissions in addition
// to those of the built-in policies.
func grantableActions() []Action {
	return []Action{Inject, List, Versions, Delete, Destroy, Lease, Watch, Consume, ConsumerList, Connect}
}
