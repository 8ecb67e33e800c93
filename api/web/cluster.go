package web

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/hizov1"
)

func (h *handler) clusterRoutes() {
	h.screen("/cluster", screen{template: "cluster", load: loadCluster, live: true})
	h.action("/cluster/lead", action{do: transferLeadership})
	h.action("/cluster/join", action{do: createJoinToken})
	h.action("/cluster/approve", action{do: approveNode})
	h.action("/cluster/member", action{do: changeMember})
	h.action("/cluster/backup", action{do: createBackup})
	h.action("/cluster/seal", action{do: sealCluster})
}

const shownBackups = 5

type clusterView struct {
	Name               string // cluster name, which the user must type to confirm sealing the cluster
	Warnings           []string
	Operator, Engineer bool
	Tolerance          faultTolerance
	Members            []memberRow

	Verified    int64 // Unix time of the newest verified backup
	Backups     []backupRow
	Destination string
	BackupsErr  error
	Keys        []keyRow
	KeysErr     error
}

type memberRow struct{ *hizov1.Member }

func (m memberRow) UnreachableSeconds() int64 { return (m.UnreachableMs + 999) / 1000 }

type backupRow struct{ *hizov1.Backup }

func (b backupRow) Unix() int64 { return b.CreatedUnixMs / 1000 }

type keyRow struct{ *hizov1.KeyRotation }

func (k keyRow) When() string {
	const day = 24 * 60 * 60
	switch every := k.GetSchedule().GetEverySeconds(); {
	case every == 0:
		return cmp.Or(k.GetSchedule().GetCron(), "on demand")
	case every%day == 0:
		return fmt.Sprintf("every %dd", every/day)
	default:
		return fmt.Sprint("every ", time.Duration(every)*time.Second)
	}
}

// faultTolerance describes how many more voters can fail without losing quorum.
type faultTolerance struct {
	Voters, Needed int
	Missing        []string
	Spare          int // how many more voters can fail; negative if quorum is already lost
}

// faultToleranceOf computes the fault tolerance of a cluster.
func faultToleranceOf(members []*hizov1.Member) (m faultTolerance) {
	for _, member := range members {
		if !member.Voter {
			continue
		}
		if m.Voters++; !member.Working {
			m.Missing = append(m.Missing, member.Id)
		}
	}
	m.Needed = m.Voters/2 + 1
	m.Spare = m.Voters - len(m.Missing) - m.Needed
	return m
}

func clusterName(s *hizov1.StatusResponse) string { return cmp.Or(s.ClusterName, s.ClusterId) }

func loadCluster(r *request) (page, error) {
	cluster := hizov1.NewClusterServiceClient(r.conn)
	members, err := cluster.Members(r.ctx, &hizov1.MembersRequest{})
	if err != nil {
		return page{}, err
	}
	status, err := cluster.Status(r.ctx, &hizov1.StatusRequest{})
	if err != nil {
		return page{}, err
	}
	v := &clusterView{
		Name: clusterName(status), Warnings: status.Warnings, Operator: r.hasRole("Operator"),
		Engineer:  r.hasRole("SecurityEngineer"),
		Tolerance: faultToleranceOf(members.Members), Verified: members.GetVerifiedBackupUnix(),
	}
	for _, m := range members.Members {
		v.Members = append(v.Members, memberRow{m})
	}
	if !r.live { // too slow for live updates: listing backups reads every backup file, possibly from S3
		v.loadBackupsAndKeys(r)
	}
	return page{Title: "Cluster", Question: "Does it survive the next failure?", Data: v, Commands: []string{
		"hizo cluster status", "hizo cluster members", "hizo cluster transfer-leader", "hizo backup create",
		"hizo backup list", "hizo cluster schedule list",
	}}, nil
}

func (v *clusterView) loadBackupsAndKeys(r *request) {
	keys, err := hizov1.NewKeyServiceClient(r.conn).ListKeyRotations(r.ctx,
		&hizov1.ListKeyRotationsRequest{After: new("")})
	v.KeysErr = err
	for _, k := range keys.GetRotations() {
		v.Keys = append(v.Keys, keyRow{k})
	}
	// Use a short timeout, so that an unreachable backup destination does not hold up the page.
	ctx, cancel := context.WithTimeout(r.ctx, 2*time.Second)
	defer cancel()
	backups, err := hizov1.NewBackupServiceClient(r.conn).ListBackups(ctx, &hizov1.ListBackupsRequest{After: new("")})
	if err != nil && ctx.Err() != nil {
		err = invalid("The backup destination is slow to respond. `hizo backup list` waits longer.")
	}
	v.Destination, v.BackupsErr = backups.GetDestination(), err
	for _, b := range backups.GetBackups()[:min(len(backups.GetBackups()), shownBackups)] {
		v.Backups = append(v.Backups, backupRow{b})
	}
}

// noQuorumAdvice returns the advice to show when there is no leader. It appends this node's status
// warnings, if the node can still authenticate the user.
func (r *request) noQuorumAdvice() string {
	text := "If this persists, quorum is lost: start the missing nodes. If they are permanently lost, follow docs/operate/disaster-recovery.md."
	status, _ := hizov1.NewClusterServiceClient(r.conn).Status(r.ctx, &hizov1.StatusRequest{})
	for _, problem := range status.GetProblems() {
		text += " Node " + problem.GetName() + ": " + problem.GetText()
	}
	for _, warning := range status.GetWarnings() {
		text += " Warning: " + warning + "."
	}
	return text + " The command “hizo cluster status” asks every node."
}

func transferLeadership(r *request) (outcome, error) {
	node := r.get("node")
	if node == "" {
		return outcome{}, invalid("Choose the node that shall lead.")
	}
	_, err := hizov1.NewClusterServiceClient(r.conn).TransferLeader(r.ctx, &hizov1.TransferLeaderRequest{Node: node})
	return outcome{Message: "Leadership was transferred to " + node + "."}, err
}

func createJoinToken(r *request) (outcome, error) {
	token, err := hizov1.NewClusterServiceClient(r.conn).CreateJoinToken(r.ctx, &hizov1.JoinTokenRequest{
		Node: r.get("node"), KeyFingerprint: r.get("fingerprint"), NonVoter: r.get("non-voter") != "",
	})
	return outcome{Value: token.GetToken(), Message: "Put this token into the join token file of " + r.get("node") +
		" within an hour. The node then appears above, and a SecurityEngineer approves it."}, err
}

func approveNode(r *request) (outcome, error) {
	_, err := hizov1.NewClusterServiceClient(r.conn).Approve(r.ctx, &hizov1.ApproveRequest{
		Node: r.get("node"), KeyFingerprint: r.get("fingerprint"),
	})
	return outcome{Message: r.get("node") + " is approved."}, err
}

func changeMember(r *request) (_ outcome, err error) {
	cluster, node, done := hizov1.NewClusterServiceClient(r.conn), r.get("node"), ""
	switch r.get("change") {
	case "quarantine":
		done = "is in quarantine"
		_, err = cluster.Quarantine(r.ctx, &hizov1.QuarantineRequest{Node: node})
	case "lift":
		done = "is out of quarantine"
		_, err = cluster.Quarantine(r.ctx, &hizov1.QuarantineRequest{Node: node, Lift: true})
	case "demote":
		done = "gives up its vote"
		_, err = cluster.Demote(r.ctx, &hizov1.DemoteRequest{Node: node})
	case "promote":
		done = "gets a vote once it keeps up"
		_, err = cluster.Promote(r.ctx, &hizov1.PromoteRequest{Node: node})
	case "remove":
		done = "is removed"
		_, err = cluster.Remove(r.ctx, &hizov1.RemoveRequest{Node: node})
	default:
		err = invalid("Choose a change.")
	}
	return outcome{Message: node + " " + done + "."}, err
}

func createBackup(r *request) (outcome, error) {
	b, err := hizov1.NewBackupServiceClient(r.conn).CreateBackup(r.ctx, &hizov1.CreateBackupRequest{})
	return outcome{Message: b.GetName() + " is written and verified."}, err
}

func sealCluster(r *request) (outcome, error) {
	cluster := hizov1.NewClusterServiceClient(r.conn)
	status, err := cluster.Status(r.ctx, &hizov1.StatusRequest{})
	if err != nil {
		return outcome{}, err
	}
	if name := clusterName(status); r.get("cluster") != name {
		return outcome{}, invalid("This cluster is called " + name + ". Type that name to seal it.")
	}
	_, err = cluster.Seal(r.ctx, &hizov1.SealRequest{})
	return outcome{Go: "/login"}, err
}
