package overview

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/auth/federation"
	"github.com/hizo/hizo/api/auth/issuer"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/attention"
	"github.com/hizo/hizo/api/internal/grant"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/fsm"
)

// Thresholds at which the overview reports a problem. They are documented in
// docs/operate/monitoring.md.
const (
	day = 24 * time.Hour

	maxTimeAhead     = time.Minute
	caWarning        = 365 * day
	expiryWarning    = 14 * day
	stuckKeyRotation = 6 * time.Hour
	oldBackup        = 2 * day
	maxSinkLag       = 2 * time.Hour // archives batch records for up to an hour
	maxUnsigned      = time.Minute
	breakGlassFor    = day

	queueSample = 16 // how many leases of each revocation queue are searched for a failure
)

const maxErrorText = 1024 // in bytes

// age returns the time elapsed since `at`, which is a cluster time in Unix milliseconds.
func (s *survey) age(at int64) time.Duration { return time.Duration(s.Now-at) * time.Millisecond }

func (s *survey) checkCluster() error {
	s.add(attention.Quorum(s.status)...)
	clock := time.UnixMilli(s.status.Report.GetTime())
	if ahead := time.UnixMilli(s.Store.Time()).Sub(clock); ahead > maxTimeAhead {
		s.add(hizov1.ClusterTimeAhead.Failure("", fmt.Sprintf(
			"Cluster time is %v ahead of the nodes' clocks. Until they catch up, nothing expires and no schedule runs.",
			ahead.Round(time.Minute)), "hizo cluster correct-time --reason TEXT"))
	}
	ca, err := cluster.ParseCertificate(s.Cluster.CA)
	if err == nil && ca.NotAfter.Sub(clock) < caWarning {
		s.add(hizov1.ClusterCAExpiring.Warning("",
			"The cluster's CA is valid until "+request.FormatTime(ca.NotAfter.UnixMilli())+".", "hizo cluster status"))
	}
	return err
}

func (s *survey) checkNodes() error {
	items, complete := attention.Nodes(s.status)
	s.add(items...)
	if !complete {
		return errPending
	}
	return nil
}

func (s *survey) checkRotations() error {
	vaults := s.vaults(policy.RotationList)
	if len(vaults) == 0 {
		return errHidden
	}
	for _, r := range gate.InVaults(vaults, "", s.Store.RotationsAfter) {
		s.seen.addRotation(&r)
		name, graceEnds := r.Vault+"/"+r.Path, r.Attempt.Promoted+r.Grace
		status := "hizo rotation status " + name
		switch {
		case r.Failure != "":
			s.add(hizov1.RotationFailing.Failure(name, "The rotation fails: "+r.Failure, status).Since(r.FailedAt))
		case r.Overdue(s.Now):
			s.add(hizov1.RotationOverdue.Failure(name, "The scheduled rotation has not started.", status).
				Since(r.NextRun))
		case r.Attempt.State == fsm.RotationIdle:
			if why := s.whyNoAttempt(&r); why != "" {
				s.add(hizov1.RotationNotReady.Warning(name, "The next rotation will fail: "+why+".", status))
			}
		case r.Attempt.State == fsm.RotationPromoted && r.Wait && graceEnds <= s.Now:
			if n := len(s.Store.Lagging(r.Vault, r.Path, r.Attempt.Version)); n > 0 {
				s.add(hizov1.RotationBlocked.Warning(name, fmt.Sprintf(
					"The rotation is held up. Consumers that still use the old value: %d.", n), status).Since(graceEnds))
			}
		}
		if r.DryRunFailure != "" {
			s.add(hizov1.RotationDryRunFailed.Warning(name, "The last dry run failed: "+r.DryRunFailure,
				"hizo rotation test "+name).Since(r.DryRunAt))
		}
		if r.Paused {
			s.add(hizov1.RotationPaused.Warning(name, "The rotation is paused.", "hizo rotation resume "+name))
		}
	}
	return nil
}

// whyNoAttempt returns why the next attempt of a rotation cannot start, or "". It does not contact
// the target.
func (s *survey) whyNoAttempt(r *fsm.Rotation) string {
	if s.Rotations != nil {
		if err := s.Rotations.CheckQuota(s.Store, r.Vault); err != nil {
			return err.Error()
		}
	}
	admin := r.Options.Map()[target.OptionAdmin]
	if vault, path, _ := strings.Cut(admin, "/"); admin != "" && !grant.HasValue(s.Store, vault, path) {
		return "the admin secret " + admin + " is missing or deleted"
	}
	if head, _ := s.Store.Secret(r.Vault, r.Path); head.Current != 0 && !grant.HasValue(s.Store, r.Vault, r.Path) {
		return "the secret's current version is deleted"
	}
	return ""
}

// checkLeases reports failing lease roles and revocations. A caller with roles only in some vaults
// sees the lease roles of those vaults, and the rest of the topic is hidden.
func (s *survey) checkLeases() error {
	if !s.may(policy.LeaseFailedList) {
		s.checkLeaseRoles(s.vaults(policy.LeaseRoleList))
		return errHidden
	}
	s.checkLeaseRoles(s.narrow(gate.Vaults{""}))
	for _, queue := range slices.Sorted(maps.Keys(s.Store.LeaseQueues())) {
		leases, _ := s.Store.LeaseQueue(queue, math.MaxInt64, "", queueSample)
		if i := slices.IndexFunc(leases, func(l fsm.Lease) bool { return l.Tries > 0 && s.covers(l.Vault) }); i >= 0 {
			role := leases[i].Vault + "/" + leases[i].Role
			s.add(hizov1.LeaseRevocationFailing.Failure(role,
				"The users of revoked leases could not be dropped yet: "+leases[i].LastError,
				"hizo lease list --role "+role))
		}
	}
	irrevocable, _ := s.Store.IrrevocableLeases("", scanBatch)
	for _, l := range irrevocable {
		if !s.covers(l.Vault) {
			continue
		}
		s.add(hizov1.LeaseIrrevocable.Failure(l.Principal,
			fmt.Sprintf("The user %s of %s/%s could not be dropped: %s", l.Username, l.Vault, l.Role, l.LastError),
			"hizo lease failed list"))
	}
	return nil
}

func (s *survey) checkLeaseRoles(vaults gate.Vaults) {
	s.leaseVaults = vaults
	for _, v := range s.Store.Vaults() {
		if !vaults.Has(v.Name) {
			continue
		}
		for _, role := range s.Store.LeaseRolesAfter(v.Name, "") {
			if why := s.lastLeaseFailure(role); why != "" {
				name := role.Vault + "/" + role.Name
				s.add(hizov1.LeaseRoleFailing.Failure(name, "The last lease could not be issued: "+why+
					". After the repair, repeat `hizo lease role put`, which tests the role.",
					"hizo lease role show "+name))
			}
		}
	}
}

// lastLeaseFailure returns why the last lease of a role failed at the database server, or "".
func (s *survey) lastLeaseFailure(role fsm.LeaseRole) string {
	admin, _ := s.Store.Secret(role.Vault, role.AdminPath)
	return s.Store.LeaseFailure(role.Revision, admin.Current)
}

func (s *survey) checkPipelines() error {
	vaults := s.vaults(policy.PipelineShow)
	if len(vaults) == 0 {
		return errHidden
	}
	var failed error
	for name, p := range gate.InVaults(vaults, "", s.Store.PipelinesAfter) {
		if err := s.ctx.Err(); err != nil {
			return err
		}
		s.seen.pipelines = append(s.seen.pipelines, name)
		failed = cmp.Or(failed, s.checkReadiness(name, &p))
		if item := s.expiringVariable(name, p.Variables); item != nil {
			s.add(item)
		}
	}
	return failed
}

// expiringVariable returns an item for the encrypted variable that expires first, if it does soon.
// One item per pipeline limits the memory of a call.
func (s *survey) expiringVariable(pipeline string, variables []fsm.PipelineVariable) *attention.Item {
	what, show, expires := "", "hizo pipeline show "+pipeline, int64(math.MaxInt64)
	for _, v := range variables {
		if encrypted, err := encryptedvar.Parse(string(v.Encrypted)); err == nil && encrypted.Expires*1000 < expires {
			what, expires = "The encrypted variable "+v.Name, encrypted.Expires*1000
		}
	}
	switch {
	case s.Now >= expires:
		return hizov1.PipelineVariableExpiring.Failure(pipeline, what+" has expired. Encrypt it again.", show).
			Since(expires)
	case s.Now >= expires-expiryWarning.Milliseconds():
		return hizov1.PipelineVariableExpiring.Warning(pipeline,
			what+" expires at "+request.FormatTime(expires)+". Encrypt it again.", show)
	}
	return nil
}

func (s *survey) checkVaults() error {
	vaults := s.vaults(policy.ShareList) // the permission with which ListVaults shows the usage
	if len(vaults) == 0 {
		return errHidden
	}
	var total fsm.Usage
	for _, v := range s.Store.Vaults() {
		if !vaults.Has(v.Name) {
			continue
		}
		usage := s.Store.Usage(v.Name)
		if d, ok := s.Store.Delegation(v.Name); ok {
			s.add(attention.Quota(v.Name, d.Quota, usage)...)
		}
		for l, n := range usage.Used {
			total.Used[l] += n
		}
	}
	if vaults.Has("") {
		// The cluster's limit counts a large consumer only once, unlike a vault's quota.
		total.Used[fsm.LimitConsumers] = int64(s.Store.ConsumerCount())
		s.add(attention.SharedLimits(total)...)
	}
	return nil
}

func (s *survey) checkKeys() error {
	for _, k := range s.Store.KeyRotations() {
		if k.Due != 0 && s.age(k.Due) > stuckKeyRotation {
			s.add(hizov1.KeyRotationStuck.Failure(k.Name, "The key rotation has not finished. The leader's log says why.",
				"hizo cluster schedule list").Since(k.Due))
		}
	}
	deal, _ := s.Store.Deal(s.Cluster.Deal)
	for _, id := range deal.Members {
		if _, member := s.Store.Member(id); !member {
			s.add(hizov1.KeyRotationStuck.Warning(id, "The node was removed, but its share is valid until the root key "+
				"is rotated. If this persists, the leader's log says why.", "hizo cluster status"))
		}
	}
	next, current := s.Store.KeyHolderSets()
	if set := cmp.Or(next, current); set != nil && slices.Contains(set.Confirmed, 0) {
		s.add(hizov1.KeySharesUnconfirmed.Warning("", fmt.Sprintf("%d of %d key holders have confirmed their new share.",
			set.Confirmations(), len(set.Recipients)), "hizo operator shares").Since(set.Proposed))
	}
	if k, _ := s.Store.KeyRotation(fsm.KeyKeyHolderShares); current != nil && s.age(k.Last) < day {
		s.add(hizov1.KeySharesReplaced.Warning("", fmt.Sprintf(
			"The key holders' shares were replaced: %d of %d can decrypt everything. Check whose they are.",
			current.Threshold, len(current.Recipients)), "hizo operator shares").Since(k.Last))
	}
	return nil
}

func (s *survey) checkBackups() error {
	const create = "hizo backup create"
	last, _ := s.Store.LastBackup()
	if s.Backups != nil {
		// Report this node's last backup failure only if it is newer than the last good backup.
		// Another leader may have made a backup since the failure.
		if f := s.Backups.LastFailure(); f != nil && f.Time.UnixMilli() > last.Verified {
			text := "The last backup failed."
			if destination, ok := errors.AsType[*scheduler.DestinationError](f.Err); ok {
				text = "The last backup failed: " + request.Truncate(destination.Error(), maxErrorText)
			}
			s.add(hizov1.BackupFailing.Failure("", text, create).Since(f.Time.UnixMilli()))
		}
	}
	if s.status.Development {
		return nil
	}
	for _, m := range s.status.Members {
		if services := m.Report.GetServices(); m.Voter && services != nil && !services.GetBackups() {
			s.add(hizov1.BackupNotConfigured.Warning(m.ID, "No backups are made while this node leads. "+
				"Set backup.directory or backup.s3 in its configuration, and restart it.", "hizod check --config FILE"))
		}
	}
	switch {
	case s.Backups == nil: // `hizo backup create` would fail, and the item above says what to do
	case last.Verified == 0:
		s.add(hizov1.BackupOverdue.Warning("", "The cluster has no verified backup.", create))
	case s.age(last.Verified) > oldBackup:
		s.add(hizov1.BackupOverdue.Warning("", "The newest verified backup is more than two days old.", create).
			Since(last.Verified))
	}
	return nil
}

func (s *survey) checkSinks() (err error) {
	const status = "hizo audit sink status"
	running := s.Sinks.Statuses()
	for _, have := range s.Store.Sinks() {
		st := running[have.Name]
		switch next := max(st.Cursor.Next, s.Store.SinkCursor(have.Name).Next); {
		case st.Error != "":
			s.add(hizov1.SinkFailing.Failure(have.Name, "The audit sink fails: "+st.Error, status).Since(st.FailingSince))
		case sink.Lag(s.Store, next) > maxSinkLag:
			s.add(hizov1.SinkLagging.Failure(have.Name, "The audit sink is more than two hours behind.", status))
		case st.Unknown:
			err = errPending
		}
	}
	for _, c := range s.Store.SinkChanges() {
		text := c.By +
			" has proposed to change an audit sink or the retention. A second user has to confirm or cancel that."
		if c.Confirmation.By != "" {
			text = "A change of an audit sink or the retention takes effect at " +
				request.FormatTime(c.Confirmation.Due) + ", unless it is canceled."
		}
		s.add(hizov1.SinkChangePending.Warning(c.ID, text, "hizo audit sink list"))
	}
	return err
}

func (s *survey) checkCheckpoints() error {
	signed, _ := s.Store.LatestCheckpoint()
	if lag := sink.Lag(s.Store, signed.Size); lag > maxUnsigned {
		s.add(hizov1.CheckpointStalled.Failure("",
			"The audit log grows without signed checkpoints. A node that does not sign says why in its log.",
			"hizo cluster status").Since(s.Store.Time() - lag.Milliseconds()))
	}
	return nil
}

func (s *survey) checkIssuers() error {
	trust, err := s.Federation.Load(federation.State{Store: s.Store, Verify: s.VerifyMAC})
	if err != nil {
		return err
	}
	// Start all probes before waiting for any. The empty name stands for single sign-on.
	sso, err := s.ProbeSSO(s.View)
	probes := map[string]issuer.Probe{"": sso}
	for name, i := range trust.Issuers {
		probes[name] = i.Probe()
	}
	for _, name := range slices.Sorted(maps.Keys(probes)) {
		switch why, known := probes[name].Result(s.ctx); {
		case !known:
			err = cmp.Or(err, errPending)
		case why == "":
		case name == "":
			s.add(hizov1.IssuerUnreachable.Failure("", "The single sign-on provider's keys cannot be fetched: "+why+".",
				"hizo auth sso show"))
		default:
			s.add(hizov1.IssuerUnreachable.Failure(name, "The issuer's keys cannot be fetched: "+why+".",
				"hizo auth issuer list"))
		}
	}
	return err
}

func (s *survey) checkAccess() error {
	if !s.status.Development && s.Store.SecurityEngineers() == 1 {
		s.add(hizov1.AccessOneEngineer.Warning("",
			"Only one SecurityEngineer is enabled. If that user is locked out, key holders have to enroll another.",
			"hizo role grant SecurityEngineer NAME"))
	}
	if access, _ := s.Store.Access(); access.Enrolled != 0 && s.age(access.Enrolled) < breakGlassFor {
		s.add(hizov1.AccessBreakGlass.Warning("", "Key holders enrolled a SecurityEngineer. Check that this was intended.",
			"hizo audit search --action access.enroll").Since(access.Enrolled))
	}
	return nil
}
