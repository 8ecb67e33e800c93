package starts

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

// Names of the report rows that measure a single job start.
const (
	rowTrips   = "round trips"
	rowCommits = "commits"
	rowCommand = "CPU time of `hizo run -- true`, ms"
	rowIdle    = "CPU usage of an idle leader, %"
)

func rowCPU(values int) string { return fmt.Sprintf("leader's CPU time per start, N = %d, ms", values) }

// Names of the report rows that each burst of jobs produces.
const (
	rowFailed      = "failed jobs"
	rowElections   = "elections"
	rowLast        = "last start, s"
	rowConnections = "connections per start"
	rowOperator    = "slowest operator call, s"
	rowMemory      = "leader's peak memory, MB"
)

// cell identifies one cell of the report by its system and row.
type cell struct{ system, row string }

type report struct {
	systems []*system
	figures map[cell][]float64 // one value per round
}

// add stores and prints the result of one round.
func (r *report) add(s *system, row string, value float64) {
	c := cell{s.name, row}
	r.figures[c] = append(r.figures[c], value)
	fmt.Printf("%s  %-11s  %-42s %8.2f\n", time.Now().Format(time.TimeOnly), s.name, row, value)
}

func (r *report) median(system, row string) float64 {
	return harness.Quantile(r.figures[cell{system, row}], 0.5)
}

// text formats one table cell, or returns "" if it was not measured. The cell shows the median over
// all rounds, or the worst round for failures and elections.
func (r *report) text(system, row string) string {
	values := r.figures[cell{system, row}]
	if len(values) == 0 {
		return ""
	}
	value := r.median(system, row)
	if strings.HasSuffix(row, rowFailed) || strings.HasSuffix(row, rowElections) {
		value = slices.Max(values)
	}
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.3g", value)
}

// aim is a performance target. The current build's result in `row`, divided by the result in
// `base`, must not exceed `most`. If `base` is the zero value, `most` is an absolute limit.
type aim struct {
	row  string
	base cell
	most float64
}

func aims() (list []aim) {
	against := func(row, baseRow string, before, usual, best float64) {
		list = append(list, aim{row, cell{vaultUsual, baseRow}, usual}, aim{row, cell{vaultBest, baseRow}, best})
		if before > 0 {
			list = append(list, aim{row, cell{hizoBefore, baseRow}, before})
		}
	}
	// Vault has no per-address rate limits, so its burst from many addresses is the baseline for
	// both rows. The older Hizo build fails most jobs in the burst from many addresses, so its
	// baseline is the burst from a single address.
	many, one := burst{part: "burst"}.row(rowLast), burst{part: "nat"}.row(rowLast)
	for _, row := range []string{many, one} {
		against(row, many, 0, 0.2, 1)
		list = append(list, aim{row, cell{hizoBefore, one}, 0.05})
	}
	against(rowCPU(1), rowCPU(1), 0.65, 0.35, 0.5)
	against(rowCPU(10), rowCPU(10), 0.35, 0.1, 0.45)
	against(rowCPU(50), rowCPU(50), 0.11, 0.035, 0.55)
	return append(list,
		aim{row: rowTrips, most: 3}, aim{row: rowCommits, most: 1},
		aim{rowCommand, cell{hizoBefore, rowCommand}, 0.33}, aim{rowIdle, cell{hizoBefore, rowIdle}, 0.5},
		aim{row: burst{part: "large"}.row(rowMemory), most: 400})
}

// markdown returns the full report. docs/reference/benchmarks.md summarizes it.
func (r *report) markdown(o *options) string {
	var b strings.Builder
	b.WriteString("## Job starts\n\nA job start is a new TLS connection, a login, and the delivery of N values. `make bench SCENARIO=starts` measures it.\n\n")
	var versions []string
	for _, s := range r.systems {
		if s.name != vaultBest {
			versions = append(versions, s.name+" is "+strings.TrimPrefix(s.version, s.name+" "))
		}
	}
	fmt.Fprintf(&b, "- **When and where**: %s; %d CPUs, %s. %s.\n", time.Now().UTC().Format(time.DateOnly),
		runtime.NumCPU(), runtime.Version(), strings.Join(versions, "; "))
	fmt.Fprintf(&b, "- **Set-up**: three nodes of each system, and the jobs, on one machine. All use Raft, TLS, an audit log and their default settings. A job logs in with the JWT of a Kubernetes pod (RS256), and gets values of 64 bytes. N is %d unless a row says otherwise.\n", usualValues)
	b.WriteString("- **Vault** issues a stored token, and the job reads N secrets concurrently. **Vault best** issues a batch token, and the job reads N fields of one secret. These jobs connect directly to the leader, and have no timeout.\n")
	fmt.Fprintf(&b, "- **Figures**: medians of the rounds (single starts: %d, bursts: %d). The systems take turns, and ratios are taken in each round.\n", o.rounds, o.burstRounds)
	r.writeBursts(&b, o)
	r.writeSingle(&b, o)
	r.writeAims(&b)
	return b.String()
}

// writeTable writes a Markdown subsection with a table. It writes nothing if there are no rows. The
// first `labels` columns are left-aligned, and the others are right-aligned.
func writeTable(b *strings.Builder, intro string, labels int, header []string, rows [][]string) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(b, "\n### %s\n\n| %s |\n|%s%s\n", intro, strings.Join(header, " | "), strings.Repeat("---|", labels),
		strings.Repeat("---:|", len(header)-labels))
	for _, row := range rows {
		fmt.Fprintf(b, "| %s |\n", strings.Join(row, " | "))
	}
}

func (r *report) writeBursts(b *strings.Builder, o *options) {
	figures := []string{rowFailed, rowElections, rowLast, rowConnections, rowOperator, rowMemory}
	var rows [][]string
	for _, k := range o.bursts() {
		for _, s := range r.systems {
			row := []string{k.part, fmt.Sprintf("%d, %s", k.jobs, k.text), s.name}
			for _, figure := range figures {
				row = append(row, r.text(s.name, k.row(figure)))
			}
			if r.text(s.name, k.row(rowLast)) != "" {
				rows = append(rows, row)
			}
		}
	}
	writeTable(b, "Bursts\n\nAll jobs start at the same moment. Hizo's jobs know all three nodes, and a third of them try each node first. Meanwhile, an operator asks for the status and lists the vaults, each time on a new connection. Failures and elections are those of the worst round. The election that replaces a killed leader is not counted.",
		3, append([]string{"name", "jobs", "system"}, figures...), rows)
}

func (r *report) writeSingle(b *strings.Builder, o *options) {
	header := []string{""}
	for _, s := range r.systems {
		header = append(header, s.name)
	}
	var rows [][]string
	for _, name := range []string{rowCPU(1), rowCPU(10), rowCPU(50), rowTrips, rowCommits, rowCommand, rowIdle} {
		row := []string{name}
		for _, s := range r.systems {
			row = append(row, r.text(s.name, name))
		}
		if r.text(hizoNow, name) != "" {
			rows = append(rows, row)
		}
	}
	writeTable(b, fmt.Sprintf("Cost of a start\n\nJobs connect directly to the leader. Its CPU time is measured with %d concurrent jobs, and excludes what it uses when idle. Round trips and commits are those of a lone start, and include the TCP handshake.", o.clients),
		1, header, rows)
}

func (r *report) writeAims(b *strings.Builder) {
	var rows [][]string
	for _, a := range aims() {
		values, unit := slices.Clone(r.figures[cell{hizoNow, a.row}]), ""
		if a.base != (cell{}) {
			if len(r.figures[a.base]) != len(values) {
				continue
			}
			for i, base := range r.figures[a.base] {
				values[i] /= base
			}
			unit = "×"
		}
		if len(values) == 0 {
			continue
		}
		now, verdict := harness.Quantile(values, 0.5), "met"
		if now > a.most {
			verdict = "**missed**"
		}
		rows = append(rows, []string{
			a.row, a.base.system, fmt.Sprintf("**%.3g%s**", now, unit),
			fmt.Sprintf("%.3g to %.3g", slices.Min(values), slices.Max(values)), fmt.Sprint(a.most, unit), verdict,
		})
	}
	writeTable(b, "Aims for starts", 2, []string{"", "against", "now", "single rounds", "at most", ""}, rows)
}
