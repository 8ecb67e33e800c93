package attention

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
)

// Each case changes one fact about a healthy cluster of three voters, whose leader is n1.
func TestConditionsOfNodes(t *testing.T) {
	const degraded = "cluster.no-fault-tolerance: "
	type member = cluster.MemberStatus
	now := time.Now()
	for _, test := range []struct {
		want   string
		change func(st *cluster.Status, n3 *member)
	}{
		{"", func(*cluster.Status, *member) {}},
		{degraded + "node.unreachable:n3", func(_ *cluster.Status, m *member) { m.UnreachableFor, m.Report = 1, nil }},
		{degraded + "node.quarantined:n3", func(_ *cluster.Status, m *member) { m.Quarantined = true }},
		{degraded + "node.unapproved:n3", func(_ *cluster.Status, m *member) { m.Approved, m.Voter = false, false }},
		{degraded + "node.joining:n3", func(_ *cluster.Status, m *member) { m.Voter = false }},
		{degraded, func(_ *cluster.Status, m *member) { m.Voter, m.NonVoter = false, true }},
		{degraded, func(st *cluster.Status, _ *member) { st.Members = st.Members[:1] }},
		{"cluster.even-voters:", func(st *cluster.Status, m *member) { st.Members = append(st.Members, *m) }},
		{"incomplete", func(_ *cluster.Status, m *member) { m.Report = nil }},
		{"node.sealed:n3", func(_ *cluster.Status, m *member) { m.Report.Sealed = true }},
		{"node.lagging:n3", func(_ *cluster.Status, m *member) { m.Behind = time.Minute }},
		{"node.no-share:n3", func(_ *cluster.Status, m *member) { m.HasShare = false }},
		{"node.seal-failing:n1", func(st *cluster.Status, _ *member) { st.Report.SealFailing = true }},
		{"node.disk-low:n3", func(_ *cluster.Status, m *member) { m.Report.DiskLow = true }},
		{degraded + "node.disk-low:n3", func(_ *cluster.Status, m *member) {
			m.Report.DiskLow, m.Report.DiskFull = true, true
		}},
		{"node.clock-skew:n3", func(_ *cluster.Status, m *member) { m.ClockOffset = -2 * time.Second }},
		{"node.clock-skew:n1", func(st *cluster.Status, m *member) {
			st.Members[1].ClockOffset, m.ClockOffset = 2*time.Second, 2*time.Second
		}},
		{"node.snapshot-overdue:n3", func(_ *cluster.Status, m *member) { m.Report.SnapshotOverdue = true }},
		{"node.tampered:n3", func(_ *cluster.Status, m *member) { m.Report.LastForged = m.Report.Time - 1000 }},
		{"", func(_ *cluster.Status, m *member) { m.Report.LastForged = now.Add(-time.Hour).UnixMilli() }},
		{"node.old-version:n3", func(_ *cluster.Status, m *member) { m.Level = 1 }},
		{"node.web-disabled:n3", func(_ *cluster.Status, m *member) { m.Report.Services = &cluster.Services{} }},
		{"node.web-certificate-invalid:n3", func(_ *cluster.Status, m *member) { m.Report.Services.WebServing = false }},
		{"node.web-certificate-invalid:n3", func(_ *cluster.Status, m *member) {
			m.Report.Services.WebReloadFailed = true
		}},
		{"node.web-certificate-expiring:n3", func(_ *cluster.Status, m *member) {
			m.Report.Services.WebExpires = now.Add(day).Unix()
		}},
	} {
		st := cluster.Status{ID: "n1", Threshold: 2}
		for _, id := range []string{"n1", "n2", "n3"} {
			m := member{Member: fsm.Member{ID: id, Approved: true, Level: 2}, Voter: true, HasShare: true}
			m.Report = &cluster.Report{Time: now.UnixMilli(), Services: &cluster.Services{
				Web: true, WebServing: true, WebExpires: now.Add(90 * day).Unix(),
			}}
			st.Members = append(st.Members, m)
		}
		st.Report = st.Members[0].Report
		test.change(&st, &st.Members[2])
		items, complete := Nodes(st)
		var got []string
		for _, item := range append(Quorum(st), items...) {
			got = append(got, item.GetKind()+":"+item.GetName())
		}
		if !complete {
			got = append(got, "incomplete")
		}
		if strings.Join(got, " ") != strings.TrimSpace(test.want) {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}

func TestEveryLimitOfAQuotaIsReported(t *testing.T) {
	shared := []fsm.Limit{fsm.LimitPipelines, fsm.LimitBindings, fsm.LimitConsumers, fsm.LimitRotationBytes}
	for l := range fsm.NumLimits {
		for _, quota := range []uint32{1, 10, 100} {
			var usage fsm.Usage
			usage.Used[l] = l.Max(quota) - l.Max(1)/20
			if items := Quota("a", quota, usage); items != nil {
				t.Errorf("%s with room: %v", l, items)
			}
			usage.Used[l] = l.Max(quota)
			if strings.HasSuffix(l.String(), "bytes") {
				usage.Used[l] -= 1000 // less than any object
			}
			if items := Quota("a", quota, usage); len(items) != 1 || !strings.Contains(items[0].Text, l.String()) {
				t.Errorf("%s without room: %v", l, items)
			}
			if items := SharedLimits(usage); (items != nil) != (quota == 100 && slices.Contains(shared, l)) {
				t.Errorf("%s at %d%% of the cluster's limit: %v", l, quota, items)
			}
		}
	}
}
