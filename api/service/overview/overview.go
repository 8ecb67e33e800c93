package overview

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/gate"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/request"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// Thresholds for items that need attention. They are documented in docs/web.md.
const (
	maxItemsPerKind = 20
	expiryWarning   = 14 * 24 * time.Hour
	oldBackup       = 48 * time.Hour // same threshold as in the bundled Prometheus alert rule

	burstSize   = 10 // this many denials of one identity within burstWindow count as a burst
	burstWindow = 10 * time.Minute
	// burstRecords is how many recent audit records are searched for bursts of denials.
	burstRecords = 5000
)

type overviewItem = hizov1.GetOverviewResponse_Item

// GetOverview lists the items that need attention. Its cost does not depend on the number of
// secrets.
func (s *Service) GetOverview(ctx context.Context, _ *hizov1.GetOverviewRequest) (*hizov1.GetOverviewResponse, error) {
	return readVisible(ctx, s.gate, &gate.Call{
		Subjects: []gate.Subject{gate.OnSystem(policy.Status)},
	}, func(v *callerView) *hizov1.GetOverviewResponse {
		out, status := &hizov1.GetOverviewResponse{TimeUnix: v.Now / 1000}, s.node.Status()
		part := func(kind string, right policy.Action, collect func() []*overviewItem) {
			if !v.may(right) {
				return
			}
			items := collect()
			slices.SortStableFunc(items, failingFirst)
			shown := items[:min(len(items), maxItemsPerKind)]
			for _, item := range shown {
				item.Kind = kind
			}
			out.Items, out.Checked = append(out.Items, shown...), append(out.Checked, kind)
			out.Omitted += uint32(len(items) - len(shown))
		}
		part("node", policy.ClusterMembers, func() []*overviewItem { return v.waitingNodes(status) })
		part("rotation", policy.RotationList, v.waitingRotations)
		part("lease", policy.LeaseFailedList, v.waitingLeases)
		part("pipeline", policy.PipelineList, v.waitingPipelines)
		part("shares", policy.KeysConfirm, v.waitingShares)
		part("backup", policy.BackupList, func() []*overviewItem { return v.waitingBackup(status) })
		part("sink", policy.SinkList, v.waitingSinks)
		part("denials", policy.AuditRead, func() []*overviewItem {
			items, err := v.denialBursts(ctx)
			if err != nil && ctx.Err() == nil {
				s.log.Warn("the newest audit records could not be read", "error", err)
				out.Unavailable = append(out.Unavailable, "denials")
			}
			return items
		})
		slices.SortStableFunc(out.Items, failingFirst)
		return out
	})
}

func failingFirst(a, b *overviewItem) int {
	switch {
	case a.Failing == b.Failing:
		return 0
	case a.Failing:
		return -1
	}
	return 1
}

func (s *callerView) waitingNodes(status cluster.Status) (items []*overviewItem) {
	for _, m := range status.Members {
		item := &overviewItem{Name: m.ID, Command: "hizo cluster members"}
		switch {
		case m.Quarantined:
			item.Text = "The node is in quarantine. Lift that, or remove the node."
		case !m.Approved:
			item.Text = "The node has joined, and waits for a SecurityEngineer to approve it."
		case m.UnreachableFor > 0:
			item.Text, item.Failing, item.SinceUnix = "The leader cannot reach the node.", true,
				(s.Now-m.UnreachableFor.Milliseconds())/1000
		default:
			continue
		}
		items = append(items, item)
	}
	return items
}

func (s *callerView) waitingRotations() (items []*overviewItem) {
	for _, r := range s.Store.RotationsAfter("", "") {
		name, graceEnds := r.Vault+"/"+r.Path, r.Attempt.Promoted+r.Grace
		item := &overviewItem{Name: name, Command: "hizo rotation status " + name}
		if r.Failure != "" {
			item.Text, item.Failing, item.SinceUnix = "The rotation fails: "+r.Failure, true, r.FailedAt/1000
		} else if r.Attempt.State == fsm.RotationPromoted && r.Wait && graceEnds <= s.Now {
			if n := len(s.Store.Lagging(r.Vault, r.Path, r.Attempt.Version)); n > 0 {
				item.Text, item.SinceUnix = fmt.Sprintf(
					"The rotation is held up. Consumers that still use the old value: %d.", n), graceEnds/1000
			}
		}
		if item.Text != "" {
			items = append(items, item)
		}
	}
	return items
}

func (s *callerView) waitingLeases() (items []*overviewItem) {
	irrevocable, _ := s.Store.IrrevocableLeases("", scanBatch)
	for _, l := range irrevocable {
		items = append(items, &overviewItem{
			Name: l.Principal, Failing: true, Command: "hizo lease failed list",
			Text: fmt.Sprintf("The user %s of %s/%s could not be dropped: %s", l.Username, l.Vault,
				l.Role, l.LastError),
		})
	}
	return items
}

func (s *callerView) waitingPipelines() (items []*overviewItem) {
	for name, p := range s.pipelinesAfter("") {
		for _, v := range p.Variables {
			item := s.waitingVariable(v)
			if item != nil && s.mayDo(gate.Subject{
				Action: policy.PipelineShow, Resource: policy.Pipeline(p.Vault, p.Name), Name: name,
			}) {
				item.Name, item.Command = name, "hizo pipeline show "+name
				items = append(items, item)
			}
		}
	}
	return items
}

func (s *callerView) waitingVariable(v fsm.PipelineVariable) *overviewItem {
	encrypted, err := encryptedvar.Parse(string(v.Encrypted))
	if err != nil {
		return nil // the variable has no stored encrypted value
	}
	switch warned := encrypted.Expires - int64(expiryWarning.Seconds()); {
	case s.Now/1000 >= encrypted.Expires:
		return &overviewItem{
			Text: "The encrypted variable " + v.Name + " has expired. Encrypt it again.", Failing: true,
			SinceUnix: encrypted.Expires,
		}
	case s.Now/1000 >= warned:
		return &overviewItem{
			Text: "The encrypted variable " + v.Name + " expires at " + request.FormatTime(encrypted.Expires*1000) +
				". Encrypt it again.",
		}
	}
	return nil
}

func (s *callerView) waitingShares() []*overviewItem {
	next, current := s.Store.KeyHolderSets()
	set := cmp.Or(next, current)
	if set == nil || !slices.Contains(set.Confirmed, 0) {
		return nil
	}
	confirmed := slices.DeleteFunc(slices.Clone(set.Confirmed), func(at int64) bool { return at == 0 })
	return []*overviewItem{{
		Text: fmt.Sprintf("%d of %d key holders have confirmed their new share.", len(confirmed),
			len(set.Recipients)),
		SinceUnix: set.Proposed / 1000, Command: "hizo operator shares",
	}}
}

func (s *callerView) waitingBackup(status cluster.Status) []*overviewItem {
	switch last, _ := s.Store.LastBackup(); {
	case status.Development:
	case last.Verified == 0:
		return []*overviewItem{{Text: "The cluster has no verified backup.", Command: "hizo backup create"}}
	case s.Now-last.Verified > oldBackup.Milliseconds():
		return []*overviewItem{
			{
				Text: "The newest verified backup is more than two days old.", SinceUnix: last.Verified / 1000,
				Command: "hizo backup create",
			},
		}
	}
	return nil
}

func (s *callerView) waitingSinks() (items []*overviewItem) {
	for _, c := range s.Store.SinkChanges() {
		text := c.By +
			" has proposed to change an audit sink or the retention. A second user has to confirm or cancel that."
		if c.Confirmation.By != "" {
			text = "A change of an audit sink or the retention takes effect at " +
				request.FormatTime(c.Confirmation.Due) + ", unless it is canceled."
		}
		items = append(items, &overviewItem{Name: c.ID, Text: text, Command: "hizo audit sink list"})
	}
	return items
}

// denialBursts finds the identities with many recent denials.
func (s *callerView) denialBursts(ctx context.Context) (items []*overviewItem, err error) {
	end := s.Store.AuditSize()
	newest := fsm.AuditSpan{From: max(s.Store.AuditFirst(), end-min(end, burstRecords)), To: end}
	counts, first := map[string]uint32{}, map[string]int64{}
	for rec, err := range s.Store.AuditFind(ctx, newest, fsm.AuditQuery{
		Where: func(r fsm.AuditRecord) bool { return r.Decision == fsm.Denied },
	}) {
		if err != nil {
			return nil, err
		}
		if rec.Time >= s.Now-burstWindow.Milliseconds() {
			counts[rec.Principal] += max(1, rec.Count)
			first[rec.Principal] = min(rec.Time, cmp.Or(first[rec.Principal], rec.Time))
		}
	}
	for _, who := range slices.Sorted(maps.Keys(counts)) {
		if counts[who] >= burstSize {
			items = append(items, &overviewItem{
				Name: who, Text: fmt.Sprintf("Denied %d times within ten minutes.", counts[who]),
				SinceUnix: first[who] / 1000,
				Command:   "hizo audit search --decision denied",
			})
		}
	}
	return items, nil
}
