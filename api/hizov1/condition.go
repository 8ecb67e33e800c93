package hizov1

import "strings"

// Condition is a kind of problem that needs attention, as TOPIC.CONDITION. It is the value of
// GetOverviewResponse_Item.Kind. The values are stable. docs/operate/monitoring.md describes each of them.
type Condition string

// Conditions of the whole cluster. GetOverview fails during the first three, so clients detect
// those with ClusterService.Status instead.
const (
	ClusterNoLeader       Condition = "cluster.no-leader"
	ClusterSealed         Condition = "cluster.sealed"
	ClusterUnavailable    Condition = "cluster.unavailable"
	ClusterFaultTolerance Condition = "cluster.no-fault-tolerance"
	ClusterEvenVoters     Condition = "cluster.even-voters"
	ClusterTimeAhead      Condition = "cluster.time-ahead"
	ClusterCAExpiring     Condition = "cluster.ca-expiring"
)

// Conditions of one node.
const (
	NodeUnreachable            Condition = "node.unreachable"
	NodeQuarantined            Condition = "node.quarantined"
	NodeUnapproved             Condition = "node.unapproved"
	NodeJoining                Condition = "node.joining"
	NodeSealed                 Condition = "node.sealed"
	NodeLagging                Condition = "node.lagging"
	NodeNoShare                Condition = "node.no-share"
	NodeSealFailing            Condition = "node.seal-failing"
	NodeDiskLow                Condition = "node.disk-low"
	NodeClockSkew              Condition = "node.clock-skew"
	NodeSnapshotOverdue        Condition = "node.snapshot-overdue"
	NodeOldVersion             Condition = "node.old-version"
	NodeTampered               Condition = "node.tampered"
	NodeCertificateExpiring    Condition = "node.certificate-expiring"
	NodeWebDisabled            Condition = "node.web-disabled"
	NodeWebCertificateInvalid  Condition = "node.web-certificate-invalid"
	NodeWebCertificateExpiring Condition = "node.web-certificate-expiring"
)

// Conditions of other objects.
const (
	RotationFailing          Condition = "rotation.failing"
	RotationDryRunFailed     Condition = "rotation.dry-run-failed"
	RotationPaused           Condition = "rotation.paused"
	RotationOverdue          Condition = "rotation.overdue"
	RotationBlocked          Condition = "rotation.blocked"
	RotationNotReady         Condition = "rotation.not-ready"
	LeaseRoleFailing         Condition = "lease.role-failing"
	LeaseRevocationFailing   Condition = "lease.revocation-failing"
	LeaseIrrevocable         Condition = "lease.irrevocable"
	PipelineNotReady         Condition = "pipeline.not-ready"
	PipelineVariableExpiring Condition = "pipeline.variable-expiring"
	SecretExpired            Condition = "secret.expired"
	SecretOld                Condition = "secret.old"
	SecretExpiring           Condition = "secret.expiring"
	SecretUnused             Condition = "secret.unused"
	VaultQuotaReached        Condition = "vault.quota-reached"
	KeySharesUnconfirmed     Condition = "key.shares-unconfirmed"
	KeySharesReplaced        Condition = "key.shares-replaced"
	KeyRotationStuck         Condition = "key.rotation-stuck"
	BackupNotConfigured      Condition = "backup.not-configured"
	BackupFailing            Condition = "backup.failing"
	BackupOverdue            Condition = "backup.overdue"
	SinkFailing              Condition = "sink.failing"
	SinkLagging              Condition = "sink.lagging"
	SinkChangePending        Condition = "sink.change-pending"
	CheckpointStalled        Condition = "checkpoint.stalled"
	IssuerUnreachable        Condition = "issuer.unreachable"
	AccessOneEngineer        Condition = "access.one-engineer"
	AccessBreakGlass         Condition = "access.break-glass"
	DenialsBurst             Condition = "denials.burst"
)

// Topic returns the part of c before the dot.
func (c Condition) Topic() string {
	topic, _, _ := strings.Cut(string(c), ".")
	return topic
}

// Warning returns an overview item that reports c as a pending decision or an upcoming failure. The
// `name` argument is the affected node or object, and may be empty. The `command` argument is a
// command that the user can run to see details or to resolve the condition.
func (c Condition) Warning(name, text, command string) *GetOverviewResponse_Item {
	return &GetOverviewResponse_Item{Kind: string(c), Name: name, Text: text, Command: command}
}

// Failure is like Warning, but reports something that is already failing.
func (c Condition) Failure(name, text, command string) *GetOverviewResponse_Item {
	item := c.Warning(name, text, command)
	item.Failing = true
	return item
}

// Since sets when the condition began, in Unix milliseconds, and returns x.
func (x *GetOverviewResponse_Item) Since(unixMilli int64) *GetOverviewResponse_Item {
	x.SinceUnix = unixMilli / 1000
	return x
}
