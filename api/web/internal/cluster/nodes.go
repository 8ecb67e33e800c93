package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

type clusterView struct {
	frame.Viewer
	Status    *hizov1.StatusResponse
	Operator  bool
	Tolerance faultTolerance
	Verified  int64 // Unix time of the newest verified backup
	Problems  []problem
	Nodes     []node
	Keys      []key
}

// faultTolerance describes how many more voters can fail without losing quorum.
type faultTolerance struct {
	Voters, Quorum int
	Missing        []string // voters that do not work
	Spare          int      // how many more voters can fail; negative if quorum is already lost
}

func faultToleranceOf(members []*hizov1.Member) (t faultTolerance) {
	for _, m := range members {
		if !m.Voter {
			continue
		}
		if t.Voters++; !m.Working {
			t.Missing = append(t.Missing, m.Id)
		}
	}
	t.Quorum = t.Voters/2 + 1
	t.Spare = t.Voters - len(t.Missing) - t.Quorum
	return t
}

// Working returns the number of voters that work.
func (t faultTolerance) Working() int { return t.Voters - len(t.Missing) }

type node struct {
	*hizov1.Member
	Problem *problem     // the most serious one; nil if the node is healthy
	Changes []frame.Link // the dialogs of the changes that the viewer can make
}

// Role returns the node's role in Raft.
func (n node) Role() string {
	switch {
	case n.Leader:
		return "Leader"
	case n.Voter:
		return "Follower"
	}
	return "Non-voter"
}

// Seal names the node's type of seal.
func (n node) Seal() string {
	return cmp.Or(map[string]string{
		"pkcs11": "HSM", "tpm": "TPM", "aws-kms": "AWS KMS", "gcp-kms": "Google Cloud KMS", "software": "Software",
	}[n.SealKind], "Unknown")
}

type key struct {
	*hizov1.KeyRotation
	Name string
}

// When describes the key's rotation schedule.
func (k key) When() string { return describeSchedule(k.GetSchedule()) }

// keyNames lists the keys that are shown even if they have never been rotated, by their subjects.
var keyNames = [][2]string{
	{"root", "Root key"}, {"node-shares", "Node shares"}, {"key-holder-shares", "Key holder shares"},
	{"certificates", "Certificates"}, {"vaults", "Vault keys"},
}

func loadCluster(r *frame.Request) (page frame.Page, err error) {
	service := hizov1.NewClusterServiceClient(r.Conn)
	members, err := service.Members(r.Ctx, &hizov1.MembersRequest{})
	if err != nil {
		return page, err
	}
	v := &clusterView{
		Viewer: r.Viewer, Operator: r.HasRole(policy.Operator),
		Tolerance: faultToleranceOf(members.GetMembers()), Verified: members.GetVerifiedBackupUnix(),
	}
	if v.Status, err = service.Status(r.Ctx, &hizov1.StatusRequest{}); err != nil {
		return page, err
	}
	if v.Problems, err = loadProblems(r, "cluster", "node", "key", "checkpoint"); err != nil {
		return page, err
	}
	for _, m := range members.GetMembers() {
		v.Nodes = append(v.Nodes, node{m, problemOf(v.Problems, m.Id), changeLinks(r.Viewer, m)})
	}
	v.Keys, err = loadKeys(r)
	return frame.Page{Title: "Cluster", Data: v, Commands: []string{
		"hizo cluster status", "hizo cluster members", "hizo cluster schedule list",
	}}, err
}

func loadKeys(r *frame.Request) (keys []key, _ error) {
	for _, k := range keyNames {
		keys = append(keys, key{&hizov1.KeyRotation{Subject: k[0]}, k[1]})
	}
	for req := (&hizov1.ListKeyRotationsRequest{After: new("")}); ; {
		page, err := hizov1.NewKeyServiceClient(r.Conn).ListKeyRotations(r.Ctx, req)
		if frame.IsDenied(err) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		for _, found := range page.GetRotations() {
			if i := slices.IndexFunc(keys, func(k key) bool { return k.Subject == found.Subject }); i >= 0 {
				keys[i].KeyRotation = found
			} else {
				keys = append(keys, key{found, strings.Replace(found.Subject, "vault/", "Key of the vault ", 1)})
			}
		}
		// The list ends with the vaults, which the screen does not show.
		if req.After = new(page.GetNext()); page.GetNext() == "" || len(page.GetVaults()) > 0 {
			return keys, nil
		}
	}
}

// describeSchedule describes the schedule of a key or of backups, which may be nil.
func describeSchedule(s *hizov1.KeySchedule) string {
	text := "On demand"
	if s.GetCron() != "" {
		text = "Cron: " + s.GetCron()
	}
	if s.GetEverySeconds() != 0 {
		text = "Every " + strings.TrimPrefix(describeSeconds(s.GetEverySeconds()), "1 ")
	}
	if s.GetWindow() != "" {
		text += ", in " + s.GetWindow()
	}
	if s.GetZone() != "" {
		text += fmt.Sprintf(" (%s)", s.GetZone())
	}
	return text
}

func describeSeconds(seconds int64) string {
	if seconds%frame.Hour == 0 {
		return frame.Duration(seconds)
	}
	return display.Duration(seconds)
}
