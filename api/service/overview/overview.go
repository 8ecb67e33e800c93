package overview

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/attention"
	"github.com/hizo/hizo/api/name"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

const maxItemsPerKind = 20

// topic is a group of overview conditions (problems to check for) that require the same permissions
// to view.
type topic struct {
	name string // see hizov1.Condition.Topic
	// permissions lists cluster-wide permissions, of which the caller needs one to see the topic.
	// Every role that can fix one of the topic's problems must have one of them. If permissions is
	// nil, `check` examines only the caller's vaults.
	permissions []policy.Action
	// check adds the topic's items to the survey. If it returns an error, the items may be
	// incomplete.
	check func(*survey) error
}

var topics = []topic{
	{"cluster", []policy.Action{policy.ClusterMembers}, (*survey).checkCluster},
	{"node", []policy.Action{policy.ClusterMembers}, (*survey).checkNodes},
	{"rotation", nil, (*survey).checkRotations},
	{"lease", nil, (*survey).checkLeases},
	{"pipeline", nil, (*survey).checkPipelines},
	{"vault", nil, (*survey).checkVaults},
	{"key", []policy.Action{policy.KeysList, policy.KeysConfirm}, (*survey).checkKeys},
	{"backup", []policy.Action{policy.BackupList}, (*survey).checkBackups},
	{"sink", []policy.Action{policy.SinkList}, (*survey).checkSinks},
	{"checkpoint", []policy.Action{policy.ClusterMembers, policy.AuditRead}, (*survey).checkCheckpoints},
	{"issuer", []policy.Action{policy.IssuerList}, (*survey).checkIssuers},
	{"access", []policy.Action{policy.RoleList, policy.AuditRead}, (*survey).checkAccess},
	{"denials", []policy.Action{policy.AuditRead}, (*survey).checkDenials},
	{"secret", nil, (*survey).checkSecrets},
}

// Errors that topic.check can return, but that do not indicate a failure of this node.
var (
	errHidden  = errors.New("the topic is hidden from the caller")
	errPending = errors.New("this leader is still waiting for the result of a check")
)

// survey collects the items that need attention during one GetOverview call.
type survey struct {
	*callerView
	Config
	ctx     context.Context
	status  cluster.Status
	items   []*attention.Item
	omitted int // items that a check has counted, but not added
	seen    seen

	denials     *denials
	leaseVaults gate.Vaults // the vaults whose lease roles checkLeases has examined

	fields     map[fsm.Ref][]string // field names of the secret versions that were decrypted recently
	fieldBytes int                  // approximate size of `fields`
}

func (s *survey) add(items ...*attention.Item) { s.items = append(s.items, items...) }

// GetOverview lists the items that need attention. It decrypts only the secrets that pipelines and
// rotations use, and waits for no other node. It waits at most a second for identity providers.
func (s *Service) GetOverview(
	ctx context.Context, req *hizov1.GetOverviewRequest,
) (*hizov1.GetOverviewResponse, error) {
	if req.GetVault() != "" {
		if _, err := name.Vault(req.GetVault()); err != nil {
			return nil, err
		}
	}
	return readVisible(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.Status)},
	}, func(v *callerView) *hizov1.GetOverviewResponse {
		out := &hizov1.GetOverviewResponse{TimeUnix: v.Now / 1000}
		found := &survey{callerView: v, Config: s.cfg, ctx: ctx, status: s.cfg.Node.Status(), denials: s.denials}
		v.only = req.GetVault()
		for _, t := range topics {
			if v.only != "" && t.permissions != nil && t.name != hizov1.DenialsBurst.Topic() {
				continue
			}
			err := errHidden
			if t.permissions == nil || slices.ContainsFunc(t.permissions, v.may) {
				err = t.check(found)
			}
			switch {
			case err == nil:
				out.Checked = append(out.Checked, t.name)
			case errors.Is(err, errHidden):
				out.Hidden = append(out.Hidden, t.name)
			default:
				out.Unavailable = append(out.Unavailable, t.name)
				if !errors.Is(err, errPending) && ctx.Err() == nil {
					s.cfg.Logger.Warn("a status check failed", "topic", t.name, "error", err)
				}
			}
		}
		out.Items = selectItems(found.items)
		out.Omitted = uint32(found.omitted + len(found.items) - len(out.Items))
		if req.GetWithSummary() {
			out.Summary = found.summarize()
		}
		return out
	})
}

// selectItems returns at most maxItemsPerKind items of each kind, failures first. The vaults take
// turns in filling each kind, so that one team's many items cannot hide those of another team.
func selectItems(items []*attention.Item) []*attention.Item {
	slices.SortStableFunc(items, failingFirst)
	position := map[*attention.Item]int{} // among the items of the same kind and vault
	perVault := map[[2]string]int{}
	for _, item := range items {
		vault, _, _ := strings.Cut(item.Name, "/")
		key := [2]string{item.Kind, vault}
		position[item] = perVault[key]
		perVault[key]++
	}
	inTurns := slices.Clone(items)
	slices.SortStableFunc(inTurns, func(a, b *attention.Item) int { return position[a] - position[b] })
	perKind, omitted := map[string]int{}, map[*attention.Item]bool{}
	for _, item := range inTurns {
		perKind[item.Kind]++
		omitted[item] = perKind[item.Kind] > maxItemsPerKind
	}
	return slices.DeleteFunc(slices.Clone(items), func(item *attention.Item) bool { return omitted[item] })
}

func failingFirst(a, b *attention.Item) int {
	switch {
	case a.Failing == b.Failing:
		return 0
	case a.Failing:
		return -1
	}
	return 1
}
