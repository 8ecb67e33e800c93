package overview

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

// task is an item that needs attention, with its one action.
type task struct {
	*hizov1.GetOverviewResponse_Item
	ID, Title, Detail, Icon, Tone string
	Action                        string // label of the button
	URL                           string // if empty and Resumes is false, the button shows the item's command
	Resumes                       bool   // the button resumes a rotation
}

var urgency = map[string]int{"bad": 0, "warn": 1, "info": 2} // order of the tasks, by tone

// wording has the title of each condition, in which @ stands for the item's name. If `fix` is set,
// it labels the button for users who can resolve the condition.
var wording = map[hizov1.Condition]struct{ title, fix string }{
	hizov1.ClusterNoLeader:       {title: "The cluster has no leader"},
	hizov1.ClusterSealed:         {title: "The cluster is sealed"},
	hizov1.ClusterUnavailable:    {title: "The cluster is unavailable"},
	hizov1.ClusterFaultTolerance: {title: "The cluster cannot tolerate a node failure"},
	hizov1.ClusterEvenVoters:     {title: "The number of voters is even"},
	hizov1.ClusterTimeAhead:      {title: "Cluster time is ahead"},
	hizov1.ClusterCAExpiring:     {title: "The cluster's CA expires within a year"},

	hizov1.NodeUnreachable:            {title: "Node @ is unreachable"},
	hizov1.NodeQuarantined:            {title: "Node @ is quarantined"},
	hizov1.NodeUnapproved:             {"Node @ is waiting for approval", "Review"},
	hizov1.NodeJoining:                {title: "Node @ is joining"},
	hizov1.NodeSealed:                 {title: "Node @ is sealed"},
	hizov1.NodeLagging:                {title: "Node @ is lagging"},
	hizov1.NodeNoShare:                {title: "Node @ has no key share"},
	hizov1.NodeSealFailing:            {title: "The seal of node @ is failing"},
	hizov1.NodeDiskLow:                {title: "Node @ is low on disk space"},
	hizov1.NodeClockSkew:              {title: "The clock of node @ is wrong"},
	hizov1.NodeSnapshotOverdue:        {title: "The snapshot of node @ is overdue"},
	hizov1.NodeOldVersion:             {title: "Node @ runs an older version"},
	hizov1.NodeTampered:               {title: "Node @ was tampered with"},
	hizov1.NodeCertificateExpiring:    {title: "The certificate of node @ was not renewed"},
	hizov1.NodeWebDisabled:            {title: "Node @ does not serve the web UI"},
	hizov1.NodeWebCertificateInvalid:  {title: "The web certificate of node @ is invalid"},
	hizov1.NodeWebCertificateExpiring: {title: "The web certificate of node @ expires soon"},

	hizov1.RotationFailing:      {"Rotation of @ is failing", "Fix rotation"},
	hizov1.RotationDryRunFailed: {"The dry run for @ failed", "Fix rotation"},
	hizov1.RotationPaused:       {"Rotation of @ is paused", "Resume"},
	hizov1.RotationOverdue:      {title: "Rotation of @ is overdue"},
	hizov1.RotationBlocked:      {title: "Rotation of @ is waiting for consumers"},
	hizov1.RotationNotReady:     {"Rotation of @ cannot start", "Fix rotation"},

	hizov1.LeaseRoleFailing:         {title: "Lease role @ is failing"},
	hizov1.LeaseRevocationFailing:   {title: "Revocation of leases of @ is failing"},
	hizov1.LeaseIrrevocable:         {title: "A lease of @ could not be revoked"},
	hizov1.PipelineNotReady:         {"Pipeline @ cannot run", "Fix pipeline"},
	hizov1.PipelineVariableExpiring: {"A variable of pipeline @ needs renewal", "Renew"},
	hizov1.SecretExpired:            {"@ has expired", "Renew"},
	hizov1.SecretOld:                {"@ exceeds its maximum age", "Renew"},
	hizov1.SecretExpiring:           {"@ expires soon", "Renew"},
	hizov1.SecretUnused:             {"@ is unused", "Review"},

	hizov1.VaultQuotaReached:    {title: "Quota reached: @"},
	hizov1.KeySharesUnconfirmed: {title: "Key shares are waiting for confirmation"},
	hizov1.KeySharesReplaced:    {title: "Key shares were replaced"},
	hizov1.KeyRotationStuck:     {title: "Key rotation is incomplete: @"},
	hizov1.BackupNotConfigured:  {title: "Node @ has no backup destination"},
	hizov1.BackupFailing:        {title: "Backups are failing"},
	hizov1.BackupOverdue:        {title: "A backup is overdue"},
	hizov1.SinkFailing:          {title: "Audit sink @ is failing"},
	hizov1.SinkLagging:          {title: "Audit sink @ is lagging"},
	hizov1.SinkChangePending:    {title: "A change of the audit settings is pending"},
	hizov1.CheckpointStalled:    {title: "Audit checkpoints have stalled"},
	hizov1.IssuerUnreachable:    {title: "Identity provider is unreachable: @"},
	hizov1.AccessOneEngineer:    {"There is only one SecurityEngineer", "Grant role"},
	hizov1.AccessBreakGlass:     {title: "Break-glass access was used"},
	hizov1.DenialsBurst:         {title: "@ is denied repeatedly"},
}

func (v *view) taskOf(item *hizov1.GetOverviewResponse_Item) task {
	kind := hizov1.Condition(item.Kind)
	words := wording[kind]
	t := task{GetOverviewResponse_Item: item, Detail: item.Text, Icon: "warn", Tone: "warn", Action: "Show command"}
	t.ID = fmt.Sprintf("task-%.8x", sha256.Sum256([]byte(item.Kind+item.Name+item.Text)))
	t.Title = strings.TrimSuffix(strings.Replace(cmp.Or(words.title, item.Kind+": @"), "@", item.Name, 1), ": ")
	fixes := v.HasRoleIn(name.VaultOf(item.Name), policy.SecurityEngineer)
	switch topic := kind.Topic(); {
	case topic == "rotation":
		t.Icon, t.Action, t.URL = "rot", "View rotation", frame.URL("/secret", "name", item.Name, "tab", "rotation")
		if kind == hizov1.RotationPaused {
			t.Resumes, t.Detail = fixes, "The secret keeps its value until a SecurityEngineer resumes the rotation."
		}
	case topic == "secret":
		t.Icon, t.Action, t.URL = "clock", "View secret", frame.URL("/secret", "name", item.Name)
		vault, path, _ := strings.Cut(item.Name, "/")
		fixes = fixes || v.IsWriterOf(name.Resource{Vault: vault, Path: path})
	case topic == "pipeline":
		t.Icon, t.Action, t.URL = "pipe", "View pipeline", frame.URL("/pipeline", "name", item.Name)
	case topic == "denials":
		t.Icon, t.Tone = "ban", "bad"
		t.Action, t.URL = "View denials", frame.URL("/audit", "principal", item.Name, "filter", "denied")
	case topic == "node", topic == "cluster" && kind != hizov1.ClusterTimeAhead:
		t.Icon, t.Action, t.URL = "nodes", "View cluster", "/cluster"
	case topic == "backup":
		t.Icon, t.Action, t.URL = "save", "View backups", "/backups"
	case kind == hizov1.AccessOneEngineer:
		if t.Icon, t.Action, t.URL = "user", "View users", "/users"; fixes {
			t.URL = v.Dialog("grant-role")
		}
	}
	if fixes {
		t.Action = cmp.Or(words.fix, t.Action)
	}
	switch {
	case item.Failing:
		t.Icon, t.Tone = "fail", "bad"
	case kind == hizov1.NodeUnapproved, kind == hizov1.NodeJoining, kind == hizov1.SecretUnused:
		t.Tone = "info"
	}
	return t
}
