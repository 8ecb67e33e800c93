package api_test

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/fsm"
)

// matchesIn returns the first group of each match of a pattern in a file.
func matchesIn(t *testing.T, path, pattern string) (found []string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1) {
		found = append(found, m[1])
	}
	return found
}

func TestEveryAlertHasAConditionOrAnExemption(t *testing.T) {
	conditions := map[string]hizov1.Condition{
		"HizoDown": hizov1.NodeUnreachable, "HizoQuorumAtRisk": hizov1.ClusterFaultTolerance,
		"HizoNoLeader": hizov1.ClusterNoLeader, "HizoSealed": hizov1.NodeSealed,
		"HizoSealedManually": hizov1.ClusterSealed, "HizoOneSecurityEngineer": hizov1.AccessOneEngineer,
		"HizoBreakGlassUsed": hizov1.AccessBreakGlass, "HizoBehind": hizov1.NodeLagging,
		"HizoCatchUpNearLimit": hizov1.NodeLagging, "HizoDiskLow": hizov1.NodeDiskLow,
		"HizoSealUnhealthy": hizov1.NodeSealFailing, "HizoClockSkew": hizov1.NodeClockSkew,
		"HizoCheckpointsMissing": hizov1.CheckpointStalled, "HizoForgedRecords": hizov1.NodeTampered,
		"HizoDenials": hizov1.DenialsBurst, "HizoRotationsOverdue": hizov1.RotationOverdue,
		"HizoKeyRotationStuck": hizov1.KeyRotationStuck, "HizoLeaseRevocationFailed": hizov1.LeaseIrrevocable,
		"HizoBackupOld": hizov1.BackupOverdue, "HizoBackupFails": hizov1.BackupFailing,
		"HizoAuditSinkFails": hizov1.SinkFailing, "HizoAuditSinkBehind": hizov1.SinkLagging,
		"HizoAuditSinkChange": hizov1.SinkChangePending, "HizoShareMissing": hizov1.NodeNoShare,
		"HizoMemberUnapproved": hizov1.NodeUnapproved, "HizoMemberQuarantined": hizov1.NodeQuarantined,
		"HizoCertificateNotRenewed": hizov1.NodeCertificateExpiring, "HizoCAExpires": hizov1.ClusterCAExpiring,
		"HizoSnapshotsMissing": hizov1.NodeSnapshotOverdue, "HizoSealsDown": hizov1.NodeSealFailing,
		"HizoIssuerUnreachable": hizov1.IssuerUnreachable, "HizoSecretsDue": hizov1.SecretExpired,
	}
	const trend = "it is a rate or a trend, and nodes keep no history of their metrics"
	exempt := map[string]string{
		"HizoLeaderUnstable": trend, "HizoDiskFillingUp": trend, "HizoCommitsSlow": trend, "HizoDiskSlow": trend,
		"HizoOverloaded": trend, "HizoLoginsFail": trend,
		"HizoAuditSinkSkips": "the state has only a total that never decreases, so the item could not be resolved",
	}
	alerts := matchesIn(t, "../deploy/prometheus/alerts.yaml", `- alert: (\w+)`)
	for _, alert := range alerts {
		if (conditions[alert] == "") == (exempt[alert] == "") {
			t.Errorf("%s needs either a condition of hizo status or an exemption", alert)
		}
	}
	if len(alerts) != len(conditions)+len(exempt) {
		t.Errorf("%d alerts are shipped, and %d are listed here", len(alerts), len(conditions)+len(exempt))
	}
}

// Each condition (a problem that the overview can report) is documented, and is visible to the
// roles that can resolve it. Other roles are told that the condition is hidden.
func TestEveryConditionIsDocumentedAndVisible(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1}})
	kinds := matchesIn(t, "hizov1/condition.go", `Condition = "(.+)"`)
	documented := matchesIn(t, "../docs/operate/monitoring.md", "`([a-z]+\\.[a-z-]+)`")
	if slices.Sort(kinds); !slices.Equal(kinds, slices.Sorted(slices.Values(documented))) {
		t.Errorf("the conditions are %q, and docs/operate/monitoring.md lists %q", kinds, documented)
	}
	for role, topics := range map[string]string{
		"SecurityEngineer": "cluster node rotation lease pipeline vault key backup sink checkpoint issuer access secret",
		"Operator":         "cluster node lease key backup sink checkpoint",
		"Auditor":          "cluster node rotation lease pipeline vault key backup sink checkpoint issuer access denials secret",
		"PipelineOwner":    "pipeline",
	} {
		got, err := c.User(strings.ToLower(role), role).Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range kinds {
			topic := hizov1.Condition(kind).Topic()
			if visible := slices.Contains(strings.Fields(topics), topic); visible != slices.Contains(got.Checked, topic) ||
				visible == slices.Contains(got.Hidden, topic) {
				t.Errorf("%s, %s: checked %q, hidden %q", role, kind, got.Checked, got.Hidden)
			}
		}
	}
}

// awaitItems waits until the overview is complete and lists exactly the items in `want`, each
// written as KIND or KIND:NAME. It ignores items about backups and access, which these tests do not
// set up.
func awaitItems(t *testing.T, c *apitest.Cluster, want ...string) {
	t.Helper()
	slices.Sort(want)
	var last []string
	c.Await("the items "+strings.Join(want, " "), func() bool {
		overview, err := c.Engineer.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		got := overview.GetUnavailable()
		for _, item := range overview.GetItems() {
			if topic := hizov1.Condition(item.Kind).Topic(); topic != "backup" && topic != "access" {
				got = append(got, strings.TrimSuffix(item.Kind+":"+item.Name, ":"))
			}
		}
		if slices.Sort(got); !slices.Equal(got, last) {
			last = got
			t.Logf("the overview lists %q", got)
		}
		return err == nil && slices.Equal(got, want)
	})
}

// failingSeal is a seal whose health check fails while the map `broken` contains `key`.
type failingSeal struct {
	seal.Seal
	broken *sync.Map
	key    string
}

func (s failingSeal) Healthy(ctx context.Context) error {
	if _, broken := s.broken.Load(s.key); broken {
		return seal.ErrDevice
	}
	return s.Seal.Healthy(ctx)
}

// CreateKey fails while the map contains "shares", so that no node can store a new share.
func (s failingSeal) CreateKey(ctx context.Context, h seal.Handle) error {
	if _, broken := s.broken.Load("shares"); broken {
		return seal.ErrDevice
	}
	return s.Seal.CreateKey(ctx, h)
}

// The second half of this test follows the procedure "Replace a node whose disk is gone" in
// docs/operate/membership.md.
func TestOverviewNamesNodeFaultsWhileTheyLast_Slow(t *testing.T) {
	t.Parallel()
	var broken sync.Map
	skewed := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{
			Nodes: 3, Clocks: map[string]*clustertest.Clock{"n2": skewed},
			OpenSeal: func(t testing.TB, dir, id string) seal.Seal {
				s, err := software.Open(filepath.Join(dir, "seal.key"))
				if err != nil {
					t.Fatal(err)
				}
				return failingSeal{s, &broken, "seal " + id}
			},
		},
		Configure: func(conf *api.Config) {
			id := conf.Node.ID()
			conf.Web = &api.WebConfig{
				Origin:  "https://hizo.example",
				Handler: func(grpc.ClientConnInterface) http.Handler { return http.NotFoundHandler() },
				Certificate: func() (*tls.Certificate, error) {
					if _, missing := broken.Load("web " + id); missing {
						return nil, errors.New("no certificate")
					}
					return &tls.Certificate{}, nil
				},
			}
		},
	})
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	admin, ctx := c.Engineer.Cluster(), t.Context()
	awaitItems(t, c)

	first := c.Leader().ID
	broken.Store("web "+first, true)
	awaitItems(t, c, "node.web-certificate-invalid:"+first)
	c.Await("a leader that can serve the web UI", func() bool { return c.Leader().ID != first })
	broken.Clear()

	for _, n := range c.Nodes {
		broken.Store("seal "+n.ID, true)
	}
	awaitItems(t, c, "node.seal-failing:n1", "node.seal-failing:n2", "node.seal-failing:n3")
	broken.Clear()
	awaitItems(t, c)

	c.Lead("n1")
	skewed.Advance(-time.Minute)
	awaitItems(t, c, "node.clock-skew:n2")
	skewed.Advance(time.Minute)
	awaitItems(t, c)

	const degraded = "cluster.no-fault-tolerance"
	broken.Store("shares", true)
	c.Kill(c.Nodes[2])
	awaitItems(t, c, degraded, "node.unreachable:n3")
	must(admin.Quarantine(ctx, &hizov1.QuarantineRequest{Node: "n3"}))
	awaitItems(t, c, degraded, "node.quarantined:n3")
	must(admin.Remove(ctx, &hizov1.RemoveRequest{Node: "n3"}))
	awaitItems(t, c, degraded, "key.rotation-stuck:n3")
	broken.Clear()
	awaitItems(t, c, degraded)
	replacement := c.Add()
	replacement.ReportServices(func() *cluster.Services { return &cluster.Services{Web: true} })
	c.Join(replacement)
	awaitItems(t, c, degraded, "node.unapproved:"+replacement.ID)
	c.Approve(replacement.ID)
	awaitItems(t, c, "node.web-certificate-invalid:"+replacement.ID)
	replacement.ReportServices(func() *cluster.Services { return &cluster.Services{Web: true, WebServing: true} })
	awaitItems(t, c)
}

// The status still lists a tampered node after that node stops leading, and after it restarts.
func TestTamperedNodesAreListedUnderAnyLeader(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true, Options: clustertest.Options{Nodes: 3}})
	c.Lead("n1")
	if c.Leader().Term().VerifyMAC(fsm.Link{User: "bob"}, nil) == nil {
		t.Fatal("a record without a MAC was accepted")
	}
	c.Lead("n2")
	awaitItems(t, c, "node.tampered:n1")
	c.Kill(c.Nodes[0])
	c.Restart(c.Nodes[0])
	if c.Nodes[0].Status().Report.GetLastForged() == 0 {
		t.Error("a restart has cleared the finding")
	}
}

// oneValueTarget is a fake rotation target: an account that can hold only one credential at a time.
// Its dry run fails while `down` is true.
type oneValueTarget struct {
	target.Target
	down *atomic.Bool
}

func (oneValueTarget) HoldsOneValue(map[string]string) bool { return true }

func (o oneValueTarget) DryRun(context.Context, target.Attempt) (r target.Report) {
	if o.down.Load() {
		r.Add(target.Failed, "no route")
	}
	return r
}

func TestRotationStatusIsTrue(t *testing.T) {
	t.Parallel()
	var down atomic.Bool
	engine := rotate.New(rotate.Config{Targets: map[string]target.Target{"one": oneValueTarget{generated.New(), &down}}})
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{engine.RunLeaderTask}
		}},
		Configure: func(conf *api.Config) { conf.Rotations = engine },
	})
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	const oneNode = "cluster.no-fault-tolerance"
	rotations, ctx, of := c.Engineer.Rotations(), t.Context(), &hizov1.RotationRequest{Vault: "ml", Path: "db"}
	c.Vault("ml")
	c.Put("ml", "db", "password", "first")
	set := &hizov1.SetRotationRequest{
		Vault: "ml", Path: "db", Target: "one", Options: map[string]string{"field": "password"}, EverySeconds: 86_400,
		GraceSeconds: 600,
	}
	must(rotations.Set(ctx, set))
	must(rotations.Pause(ctx, of))
	awaitItems(t, c, oneNode, "rotation.paused:ml/db")
	must(rotations.Resume(ctx, of))

	// Each of these calls repairs the failing rotation. The third, Run, must finish without waiting
	// for the 600 s grace period.
	for _, repair := range []func(){
		func() { must(rotations.DryRun(ctx, of)) },
		func() { must(rotations.Set(ctx, set)) },
		func() { must(rotations.Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db"})) },
	} {
		down.Store(true)
		must(rotations.DryRun(ctx, of))
		awaitItems(t, c, oneNode, "rotation.dry-run-failed:ml/db")
		down.Store(false)
		repair()
		awaitItems(t, c, oneNode)
	}
	awaitState := func(want fsm.RotationState) {
		c.Await("the rotation's state", func() bool {
			r, _ := c.Leader().Store().Rotation("ml", "db")
			return r.Attempt.State == want
		})
	}
	awaitState(fsm.RotationIdle)
	c.Put("ml", "db", "password", "by hand")

	// With RevokeIssued, the revocations wait for the grace period to end, although the old value
	// is not kept for that period.
	set.RevokeIssued = true
	must(rotations.Set(ctx, set))
	must(rotations.Run(ctx, &hizov1.RunRotationRequest{Vault: "ml", Path: "db"}))
	awaitState(fsm.RotationPromoted)
	got, err := rotations.Get(ctx, &hizov1.GetRotationRequest{Vault: "ml", Path: "db"})
	if err != nil || got.GetRetiresUnix() != got.GetPromotedUnix() {
		t.Errorf("the old value is said to outlive the promotion: %v, %v", got, err)
	}
}

func TestOverviewNamesAFailingBackup(t *testing.T) {
	t.Parallel()
	f := newFiller(t)
	backupItems := func(want string) {
		t.Helper()
		_, _ = f.Engineer.Backups().CreateBackup(t.Context(), &hizov1.CreateBackupRequest{})
		overview, err := f.Engineer.Overview().GetOverview(t.Context(), &hizov1.GetOverviewRequest{})
		f.check(err)
		var got []string
		for _, item := range overview.Items {
			if hizov1.Condition(item.Kind).Topic() == "backup" {
				got = append(got, item.Kind)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	f.check(os.Remove(f.backups))
	f.check(os.WriteFile(f.backups, nil, 0o600))
	backupItems("backup.failing backup.overdue")
	f.check(os.Remove(f.backups))
	f.check(os.Mkdir(f.backups, 0o700))
	backupItems("")
}
