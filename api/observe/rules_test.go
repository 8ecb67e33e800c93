package observe_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	dto "github.com/prometheus/client_model/go"

	"github.com/hizo/hizo/crypto/testenv"
)

const (
	alerts    = "../../deploy/prometheus/alerts.yaml"
	dashboard = "../../deploy/grafana/hizo.json"
)

type alertRule struct {
	Alert, Expr string
	Labels      map[string]string
	Annotations map[string]string
}

func alertRules(t *testing.T) (rules []alertRule) {
	t.Helper()
	text, err := os.ReadFile(alerts)
	if err != nil {
		t.Fatal(err)
	}
	var file struct{ Groups []struct{ Rules []alertRule } }
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	for _, g := range file.Groups {
		rules = append(rules, g.Rules...)
	}
	return rules
}

// expressions returns the PromQL expressions of the alert rules and the dashboard, keyed by their
// location.
func expressions(t *testing.T) map[string]string {
	t.Helper()
	out := make(map[string]string)
	for _, r := range alertRules(t) {
		if out[r.Alert] != "" || r.Expr == "" {
			t.Errorf("alert %q is there twice, or empty", r.Alert)
		}
		if !slices.Contains([]string{"critical", "warning", "info"}, r.Labels["severity"]) ||
			r.Annotations["summary"] == "" || r.Annotations["description"] == "" {
			t.Errorf("alert %q does not say how bad it is, what, and what to do", r.Alert)
		}
		out[r.Alert] = r.Expr
	}
	text, err := os.ReadFile(dashboard)
	if err != nil {
		t.Fatal(err)
	}
	var board struct {
		Panels []struct {
			ID      int
			Title   string
			GridPos struct{ X, Y, W, H int }
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &board); err != nil {
		t.Fatal(err)
	}
	ids := make(map[int]bool)
	for _, p := range board.Panels {
		if ids[p.ID] || p.GridPos.X+p.GridPos.W > 24 {
			t.Errorf("panel %q: id %d is there twice, or it is wider than the board", p.Title, p.ID)
		}
		ids[p.ID] = true
		for _, target := range p.Targets {
			out["panel "+p.Title+": "+target.Expr] = target.Expr
		}
	}
	if len(out) < 40 {
		t.Errorf("only %d expressions were found", len(out))
	}
	return out
}

var (
	metric  = regexp.MustCompile(`\b((?:hizo|go|process)_[a-z0-9_]+)(?:\{([^}]*)\})?`)
	matcher = regexp.MustCompile(`([a-z_]+)\s*(=~|!=|!~|=)\s*"([^"]*)"`)
	grouped = regexp.MustCompile(`\bby \(([^)]*)\)`)
)

// rulesHold checks that the alert rules and the dashboard use only metric names, labels and label
// values that /metrics actually serves.
func rulesHold(t *testing.T, served map[string]*dto.MetricFamily) {
	t.Helper()
	isHistogram := func(name string) bool { return served[name].GetType() == dto.MetricType_HISTOGRAM }
	always := []string{"job", "instance", "le"}
	for where, expr := range expressions(t) {
		labels := slices.Clone(always)
		for _, m := range metric.FindAllStringSubmatch(expr, -1) {
			name := m[1]
			for _, suffix := range []string{"_bucket", "_sum", "_count"} {
				if base, ok := strings.CutSuffix(name, suffix); ok && isHistogram(base) {
					name = base
				}
			}
			if served[name] == nil {
				t.Errorf("%s: nothing serves %s", where, m[1])
				continue
			}
			labels = append(labels, labelNames(served[name])...)
			if isHistogram(name) && name == m[1] {
				t.Errorf("%s: %s is a histogram: select its _bucket, _sum or _count", where, name)
			}
			for _, by := range matcher.FindAllStringSubmatch(m[2], -1) {
				label, value := by[1], by[3]
				switch {
				case slices.Contains(always, label):
				case !slices.Contains(labelNames(served[name]), label):
					t.Errorf("%s: %s has no label %s", where, name, label)
				case by[2] != "=":
				case !slices.ContainsFunc(served[name].Metric, func(s *dto.Metric) bool {
					return slices.ContainsFunc(s.Label, func(l *dto.LabelPair) bool {
						return l.GetName() == label && l.GetValue() == value
					})
				}):
					t.Errorf("%s: %s never has %s=%q", where, name, label, value)
				}
			}
		}
		for _, by := range grouped.FindAllStringSubmatch(expr, -1) {
			for label := range strings.SplitSeq(by[1], ",") {
				if !slices.Contains(labels, strings.TrimSpace(label)) {
					t.Errorf("%s: grouped by %s, which nothing in it has", where, label)
				}
			}
		}
	}
}

// TestRulesByPromtool checks and tests the alert rules with promtool.
func TestRulesByPromtool(t *testing.T) {
	testenv.Integration(t, "promtool")
	tool := testenv.Programs(t, "promtool")
	dir := filepath.Dir(alerts)
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {
		"test", "rules", "alerts_test.yaml", "alerts_days_test.yaml",
	}, {"check", "config", "prometheus.yaml"}} {
		cmd := exec.CommandContext(t.Context(), tool, args...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}
