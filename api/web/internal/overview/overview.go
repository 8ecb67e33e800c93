// Package overview is the part of the web UI for the start page and the search.
package overview

import (
	"cmp"
	"embed"
	"html/template"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/api/display"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/policy"
	"github.com/hizo/hizo/api/web/internal/frame"
)

//go:embed *.html *.css
var files embed.FS

// Register adds the package's screens to h.
func Register(h *frame.Handler) {
	h.Templates(files, template.FuncMap{"overviewRun": runCommand})
	h.Screen("/", frame.Screen{Template: "overview", Load: load, Live: true})
	h.Screen("/search", frame.Screen{Template: "overview-search", Load: loadSearch})
}

const listRows = 6 // maximum length of a list in a card

type view struct {
	frame.Viewer
	*hizov1.GetOverviewResponse
	Facts string // such as "2 vaults, 23 secrets and 9 pipelines"
	// Looked is the time of the overview in Unix seconds. It is rounded down to the minute to avoid
	// needless live updates.
	Looked int64

	Engineer, Writes bool // in the selected vault, or in any
	Setup            *setup
	Health           *health
	Tasks, MoreTasks []task
	Chart            *chart
	Upcoming         []upcoming
	Recent           []recentRecord
}

func load(r *frame.Request) (frame.Page, error) {
	got, err := hizov1.NewOverviewServiceClient(r.Conn).GetOverview(r.Ctx,
		&hizov1.GetOverviewRequest{Vault: r.CurrentVault(), WithSummary: true})
	if err != nil {
		return frame.Page{}, err
	}
	v := &view{Viewer: r.Viewer, GetOverviewResponse: got, Looked: got.TimeUnix - got.TimeUnix%60}
	v.Engineer = v.HasRoleHere(policy.SecurityEngineer)
	v.Writes = got.Summary.VaultCount > 0 && v.HasRoleHere(policy.SecurityEngineer, policy.Writer)
	v.Facts, v.Chart, v.Upcoming = v.facts(), newChart(got.Summary.Hours), v.upcoming()
	// A live update changes only parts that the page has. So an open page shows that the last step is
	// done, and the steps are gone when it is loaded again.
	if v.Engineer && !v.UnknownVault() && (!got.Summary.HasRun || r.Live) {
		v.Setup = v.setup()
	}
	for _, item := range got.Items {
		v.Tasks = append(v.Tasks, v.taskOf(item))
	}
	slices.SortStableFunc(v.Tasks, frame.By(func(t task) int { return urgency[t.Tone] }))
	if len(v.Tasks) > listRows {
		v.Tasks, v.MoreTasks = v.Tasks[:listRows-1], v.Tasks[listRows-1:]
	}
	if r.HasRole(policy.SecurityEngineer, policy.Operator, policy.Auditor) {
		if v.Health, err = loadHealth(r); err != nil {
			return frame.Page{}, err
		}
	}
	if r.HasRole(policy.Auditor) && !r.Live && !v.UnknownVault() {
		if v.Recent, err = loadRecent(r, time.Unix(got.TimeUnix, 0)); err != nil {
			return frame.Page{}, err
		}
	}
	return frame.Page{Title: "Overview", Commands: v.commands(), Data: v}, nil
}

// Roles returns the user's roles in the selected vault, or in all vaults.
func (v *view) Roles() []*hizov1.RoleBinding {
	return slices.DeleteFunc(slices.Clone(v.Me.VaultRoles), func(b *hizov1.RoleBinding) bool {
		return v.CurrentVault() != "" && b.Vault != v.CurrentVault()
	})
}

// HasNothing reports whether the user has no role, and may run no pipeline.
func (v *view) HasNothing() bool {
	return len(v.Me.Roles)+len(v.Me.VaultRoles) == 0 && v.Summary.PipelineCount == 0
}

// UnknownVault reports whether the selected vault does not exist, or is hidden from the user.
func (v *view) UnknownVault() bool {
	return v.CurrentVault() != "" && v.Summary.VaultCount+v.Summary.PipelineCount == 0
}

// ShowsChart reports whether the user may see the chart, and there is anything that it could count.
func (v *view) ShowsChart() bool {
	return v.Chart != nil && v.Summary.VaultCount > 0 && (v.Summary.SecretCount > 0 || v.Summary.HasRun)
}

// Checks reports whether the user can see a topic.
func (v *view) Checks(topic string) bool {
	return slices.Contains(v.Checked, topic) || slices.Contains(v.Unavailable, topic)
}

func (v *view) facts() string {
	var parts []string
	if v.Summary.VaultCount+v.Summary.PipelineCount == 0 {
		return ""
	}
	if v.CurrentVault() == "" && v.Summary.VaultCount > 0 {
		parts = append(parts, countOf(v.Summary.VaultCount, "vault"))
	}
	if v.Checks("secret") {
		parts = append(parts, countOf(v.Summary.SecretCount, "secret"))
	}
	if v.Checks("pipeline") || v.Summary.PipelineCount > 0 {
		parts = append(parts, countOf(v.Summary.PipelineCount, "pipeline"))
	}
	if last := len(parts) - 1; last > 0 {
		return strings.Join(parts[:last], ", ") + " and " + parts[last]
	}
	return strings.Join(parts, "")
}

func countOf(n uint32, noun string) string {
	_, noun, _ = strings.Cut(display.Plural(n, noun), " ")
	return withCommas(uint64(n)) + " " + noun
}

func (v *view) commands() []string {
	commands, vault := []string{"hizo status"}, strings.Fields(v.CurrentVault())
	if v.Checks("rotation") {
		commands = append(commands, frame.Command("hizo rotation list", vault...))
	}
	if v.Checks("pipeline") || v.Summary.PipelineCount > 0 {
		commands = append(commands, frame.Command("hizo pipeline list", vault...))
	}
	if v.Health != nil {
		commands = append(commands, "hizo cluster members")
	}
	return commands
}

func runCommand(pipeline string) string {
	return frame.Command("hizo run --pipeline", pipeline) + " -- python3 train.py"
}

// upcoming is a rotation that is running or scheduled, or the expiry of a field.
type upcoming struct {
	Name, Tab, Icon, Tone, Text string
	Time                        int64 // Unix seconds; 0 for a running rotation
}

func (v *view) upcoming() (rows []upcoming) {
	for _, r := range v.Summary.Rotations {
		row := upcoming{Name: r.Name, Tab: "rotation", Icon: "rot", Text: "Rotates · " + r.Target, Time: r.NextUnix}
		if r.NextUnix == 0 {
			row.Tone, row.Text = "info", "In progress · "+r.Target
		}
		if r.Consumers > 0 {
			row.Text = withCommas(uint64(r.Consumers-r.Lagging)) + " of " + countOf(r.Consumers, "consumer") + " moved"
		}
		rows = append(rows, row)
	}
	for _, e := range v.Summary.Expiries {
		row := upcoming{Name: e.Name, Tab: "fields", Icon: "clock", Text: "A field expires", Time: e.TimeUnix}
		if e.Field != "" {
			row.Text = "Expires · " + e.Field
		}
		if slices.ContainsFunc(v.Items, func(item *hizov1.GetOverviewResponse_Item) bool {
			return item.Kind == string(hizov1.SecretExpiring) && item.Name == e.Name
		}) {
			row.Tone = "warn"
		}
		rows = append(rows, row)
	}
	slices.SortStableFunc(rows, func(a, b upcoming) int { return cmp.Compare(a.Time, b.Time) })
	return rows[:min(len(rows), listRows)]
}

// recentActions are the audited actions that count as recent activity. The many accesses of jobs
// are in the chart instead.
var recentActions = strings.Join([]string{
	string(policy.Reveal), string(policy.Put), string(policy.Delete), string(policy.Destroy),
	string(policy.VaultCreate), string(policy.RotationSet), string(policy.RotationRun),
	string(policy.PipelineCreate), string(policy.PipelineGrant), string(policy.PipelineDelete),
	string(policy.UserCreate), string(policy.UserDisable), string(policy.RoleGrant), string(policy.RoleRevoke),
	string(policy.WorkloadCreate), string(policy.PolicyPut), string(policy.PolicyDelete),
}, ",")

type recentRecord struct{ *hizov1.AuditRecord }

// Unix returns the record's time in Unix seconds.
func (r recentRecord) Unix() int64 { return r.TimeUnixMs / 1000 }

// Result returns "ok", or why the request had no effect.
func (r recentRecord) Result() string {
	if r.Decision == "allowed" {
		return r.Outcome
	}
	return r.Decision
}

// loadRecent searches the last day of the audit log, by its index. Live updates do not repeat that.
func loadRecent(r *frame.Request, now time.Time) (rows []recentRecord, _ error) {
	req := &hizov1.SearchRequest{
		Action: recentActions, SinceUnixMs: now.Add(-24 * time.Hour).UnixMilli(), Limit: 3 * listRows,
	}
	if vault := r.CurrentVault(); vault != "" {
		req.Resource = vault + "/"
	}
	found, err := hizov1.NewAuditServiceClient(r.Conn).Search(r.Ctx, req)
	for _, record := range found.GetRecords() {
		// A form with several steps repeats the earlier ones after each use of the passkey.
		if len(rows) < listRows && !strings.HasSuffix(record.Detail, "duplicate") {
			rows = append(rows, recentRecord{record})
		}
	}
	return rows, err
}
