package observe_test

import (
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/observe"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/cluster/sink"
	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite docs/reference/metrics.md")

// scrape reads /metrics as Prometheus would.
func scrape(t *testing.T, s *observe.Server) (map[string]*dto.MetricFamily, string) {
	t.Helper()
	code, body := get(t, s, "/metrics")
	if code != 200 {
		t.Fatalf("/metrics returned %d: %s", code, body)
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(body))
	if err != nil {
		t.Fatalf("%v in\n%s", err, body)
	}
	return families, body
}

// value returns the value of one series, or the sample count of a histogram. The labels are
// alternating names and values.
func value(t *testing.T, families map[string]*dto.MetricFamily, name string, labels ...string) float64 {
	t.Helper()
	if families[name] == nil {
		t.Errorf("there is no %s", name)
		return -1
	}
	for _, m := range families[name].Metric {
		has := make(map[string]string)
		for _, l := range m.Label {
			has[l.GetName()] = l.GetValue()
		}
		match := len(has) == len(labels)/2
		for i := 0; i < len(labels); i += 2 {
			match = match && has[labels[i]] == labels[i+1]
		}
		if match {
			switch {
			case m.Gauge != nil:
				return m.Gauge.GetValue()
			case m.Counter != nil:
				return m.Counter.GetValue()
			case m.Histogram != nil:
				return float64(m.Histogram.GetSampleCount())
			}
		}
	}
	t.Errorf("%s has no series %v", name, labels)
	return -1
}

func TestMetricsOfACluster(t *testing.T) {
	c := apitest.Start(t, apitest.Options{})
	watch := make(map[string]*observe.Server)
	for _, n := range c.Nodes {
		s := listen(t, n.ID)
		s.Attach(n.Node, prometheus.Gatherers{n.Metrics, c.Server(n.ID).Metrics, leaderTaskMetrics(t)})
		await(t, s, "")
		watch[n.ID] = s
	}
	ctx := t.Context()
	const vault, path, canary = "zebravault", "zebra/path", "zebra-value-9c1e"
	if _, err := c.Engineer.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: vault}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Engineer.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: vault, Path: path, Fields: map[string][]byte{"zebrafield": []byte(canary)},
	}); err != nil {
		t.Fatal(err)
	}
	zoe := c.User("zebrazoe")
	if _, err := zoe.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: path}); err == nil {
		t.Fatal("a user without roles revealed a value")
	}
	if _, err := c.Client().Auth().Login(ctx, &hizov1.LoginRequest{
		User: "zebrazoe", Password: []byte("wrong " + canary),
	}); err == nil {
		t.Fatal("a wrong password logged in")
	}
	leader := c.Leader()
	families, body := scrape(t, watch[leader.ID])

	for _, tt := range []struct {
		least float64
		name  string
		label []string
	}{
		{1, "hizo_leader", nil}, {1, "hizo_ready", nil}, {1, "hizo_initialized", nil}, {1, "hizo_leader_known", nil},
		{1, "hizo_seal_healthy", nil}, {
			3, "hizo_members", []string{"state", "voter"},
		}, {2, "hizo_share_threshold", nil},
		{5, "hizo_proposals_total", []string{"outcome", "committed"}}, {5, "hizo_commit_duration_seconds", nil},
		{5, "hizo_entry_records", nil}, {5, "hizo_log_append_duration_seconds", nil}, {1, "hizo_log_bytes", nil},
		{5, "hizo_audit_records", nil}, {5, "hizo_applied_index", nil},
		{1, "hizo_denials_total", []string{"action", "reveal"}},
		{1, "hizo_logins_total", []string{"method", "password", "outcome", "failure"}},
		{1, "hizo_logins_total", []string{"method", "password", "outcome", "success"}},
		{1, "hizo_requests_total", []string{"method", "hizo.v1.SecretService/Reveal", "code", "PermissionDenied"}},
		{1, "hizo_request_duration_seconds", []string{"method", "hizo.v1.SecretService/Put"}},
		{1.7e9, "hizo_certificate_expiry_timestamp_seconds", []string{"certificate", "node"}},
		{1.7e9, "hizo_certificate_expiry_timestamp_seconds", []string{"certificate", "ca"}},
		{1, "hizo_connections", nil}, {1.7e9, "hizo_cluster_time_seconds", nil}, {1, "go_goroutines", nil},
	} {
		if got := value(t, families, tt.name, tt.label...); got < tt.least {
			t.Errorf("%s%v = %v, want at least %v", tt.name, tt.label, got, tt.least)
		}
	}
	for _, name := range []string{
		"hizo_sealed", "hizo_lag_seconds", "hizo_forged_records_total", "hizo_disk_low",
		"hizo_leader_contact_age_seconds", "hizo_audit_sinks_failing",
	} {
		if got := value(t, families, name); got != 0 {
			t.Errorf("%s = %v, want 0", name, got)
		}
	}
	// Only the leader counts client requests, so the sum over all nodes is the cluster's total.
	for id, s := range watch {
		if id == leader.ID {
			continue
		}
		others, _ := scrape(t, s)
		if got := value(t, others, "hizo_leader"); got != 0 {
			t.Errorf("%s leads too", id)
		}
		if f := others["hizo_denials_total"]; f != nil {
			t.Errorf("%s counts denials of the leader: %v", id, f.Metric)
		}
	}
	for _, text := range []string{"zebra", canary, "user/", "127.0.0.1"} {
		if strings.Contains(body, text) {
			t.Errorf("the metrics hold %q", text)
		}
	}
	checkDocs(t, families)
	rulesHold(t, families)
}

// leaderTaskMetrics returns the metrics of the leader tasks that apitest does not run.
func leaderTaskMetrics(t *testing.T) prometheus.Gatherer {
	t.Helper()
	reg := prometheus.NewRegistry()
	sink.New(sink.Config{Metrics: reg})
	if _, err := scheduler.New(scheduler.Config{Metrics: reg}); err != nil {
		t.Fatal(err)
	}
	return reg
}

// labelNames returns the sorted label names of a metric; nil if the metric is not served.
func labelNames(family *dto.MetricFamily) (names []string) {
	for _, m := range family.GetMetric() {
		for _, l := range m.Label {
			names = append(names, l.GetName())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// checkDocs checks that docs/reference/metrics.md lists exactly the metrics that are served, and the
// alerts in deploy/prometheus.
func checkDocs(t *testing.T, served map[string]*dto.MetricFamily) {
	t.Helper()
	var page strings.Builder
	for _, kind := range []string{"Gauge", "Counter", "Histogram"} {
		fmt.Fprintf(&page, "\n## %ss\n\n", kind)
		for _, name := range slices.Sorted(maps.Keys(served)) {
			f := served[name]
			if strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_") ||
				!strings.EqualFold(f.GetType().String(), kind) {
				continue
			}
			if labels := labelNames(f); len(labels) > 0 {
				name += "{" + strings.Join(labels, ",") + "}"
			}
			fmt.Fprintf(&page, "- `%s`: %s\n", name, f.GetHelp())
		}
	}
	page.WriteString("\n## Alerts\n\nThese rules are in `deploy/prometheus/alerts.yaml`, which also says how to respond.\n\n")
	template := regexp.MustCompile(`\{\{ \$(?:labels\.)?(\w+).*?\}\}`)
	for _, r := range alertRules(t) {
		summary := template.ReplaceAllString(r.Annotations["summary"], "`$$$1`")
		fmt.Fprintf(&page, "- `%s` (%s): %s.\n", r.Alert, r.Labels["severity"], summary)
	}
	testenv.CheckPage(t, "../../docs/reference/metrics.md", page.String(), *update)
}

// Metrics are served before the node has opened, and while it is closing.
func TestMetricsWithoutANode(t *testing.T) {
	s := listen(t, "n1")
	families, _ := scrape(t, s)
	if value(t, families, "hizo_ready") != 0 || value(t, families, "hizo_not_ready", "reason", observe.Starting) != 1 {
		t.Error("a node that is not there is ready")
	}
	for name := range maps.Keys(families) {
		if name == "hizo_leader" {
			t.Error("a node that is not there is asked")
		}
	}
}

// One metric reports the number of SecurityEngineers. Another reports the last break-glass
// (emergency) enrollment.
func TestMetricsOfSecurityEngineers(t *testing.T) {
	c := apitest.StartAny(t, apitest.Options{})
	n := c.Leader()
	s := listen(t, n.ID)
	s.Attach(n.Node, nil)
	check := func(engineers float64, enrolled bool) {
		t.Helper()
		families, _ := scrape(t, s)
		countState, at := value(t, families, "hizo_security_engineers"), value(t, families,
			"hizo_break_glass_timestamp_seconds")
		if countState != engineers || (at > 0) != enrolled {
			t.Errorf("%v SecurityEngineers and an enrollment at %v, want %v and %t", countState,
				at, engineers, enrolled)
		}
	}
	check(1, false)
	c.User("bob", "SecurityEngineer")
	for i := range 2 {
		share, err := c.Shares[i].Text()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Client().Cluster().ApproveAccess(t.Context(),
			&hizov1.ApproveAccessRequest{CodeHash: make([]byte, 32), Share: share}); err != nil {
			t.Fatal(err)
		}
		check(2, i == 1)
	}
}
