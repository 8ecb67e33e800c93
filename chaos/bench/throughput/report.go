package throughput

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

// cell identifies one cell of the results table: a system, an operation and a number of clients.
// Each cell is measured once per round.
type cell struct {
	system, op string
	clients    int
}

// figure extracts one value from a measurement.
type figure func(measurement) float64

func rate(m measurement) float64         { return m.rate }
func p50(m measurement) float64          { return m.p50.Seconds() * 1e3 }
func p99(m measurement) float64          { return m.p99.Seconds() * 1e3 }
func leaderTime(m measurement) float64   { return m.leader.Seconds() * 1e6 }
func followerTime(m measurement) float64 { return m.follower.Seconds() * 1e6 }
func serversTime(m measurement) float64  { return leaderTime(m) + 2*followerTime(m) }
func clientTime(m measurement) float64   { return m.client.Seconds() * 1e6 }
func nodeMemory(m measurement) float64   { return m.memory }

// aim is a performance target: a lower bound (`least`) or an upper bound (`most`) on the ratio of
// Hizo's result to a baseline result.
type aim struct {
	text        string
	op          string // the Hizo operation to measure; empty means the same as base.op
	base        cell
	of          figure
	least, most float64
}

var aims = []aim{
	{text: "reveals a second", base: cell{etcdName, "read", 64}, of: rate, least: 1.2},
	{text: "reveals a second", base: cell{etcdName, "read", 256}, of: rate, least: 1.9},
	{text: "puts a second", base: cell{etcdName, "put", 64}, of: rate, least: 1.3},
	{text: "puts a second", base: cell{etcdName, "put", 256}, of: rate, least: 1.5},
	{text: "puts a second", base: cell{etcdName, "put", 1}, of: rate, least: 1},
	{text: "p99 of reveals", base: cell{etcdName, "read", 64}, of: p99, most: 1},
	{text: "p99 of puts", base: cell{etcdName, "put", 64}, of: p99, most: 1},
	{text: "reveals a second", base: cell{baoName, "read", 64}, of: rate, least: 3},
	{text: "reveals a second", base: cell{baoName, "read", 256}, of: rate, least: 5},
	{text: "puts a second", base: cell{baoName, "put", 64}, of: rate, least: 5},
	{text: "puts a second", base: cell{baoName, "put", 256}, of: rate, least: 8},
}

type report struct {
	o       options
	systems []system
	cells   map[cell][]measurement

	httpCost string // report section with the results for httpAims; may be empty
}

func (r *report) system(name string) *system {
	return &r.systems[slices.IndexFunc(r.systems, func(s system) bool { return s.name == name })]
}

// figures returns one value per round for the cell c. The `of` function extracts the value from
// each measurement.
func (r *report) figures(c cell, of figure) (xs []float64) {
	for _, m := range r.cells[c] {
		xs = append(xs, of(m))
	}
	return xs
}

// ratios returns, for each round, a system's result divided by the result of the base cell. Only
// results of the same round are compared, because a machine's speed drifts.
func (r *report) ratios(system, op string, base cell, of figure) []float64 {
	xs := r.figures(cell{system, op, base.clients}, of)
	for i := range xs {
		xs[i] /= of(r.cells[base][i])
	}
	return xs
}

func (r *report) markdown() string {
	var b strings.Builder
	b.WriteString("## Reveals and puts\n\nThese are single requests on open connections. `make bench SCENARIO=throughput` measures them.\n\n")
	fmt.Fprintf(&b, "- **When and where**: %s; %d CPUs, %s.\n", time.Now().UTC().Format(time.DateOnly),
		runtime.NumCPU(), runtime.Version())
	fmt.Fprintf(&b,
		"- **Set-up**: three nodes of each system, and the clients, on one machine. All use Raft and TLS. There are %d keys with values of %d bytes, and %d connections to the leader. Each client sends its next request when it has the response to the previous one.\n",
		r.o.keys, r.o.valueSize, connections)
	fmt.Fprintf(&b,
		"- **Figures**: medians of %d rounds of %s each. The systems take turns. Ratios are taken in each round.\n",
		r.o.rounds, r.o.duration)
	b.WriteString("- **What a read is**: Hizo first commits an audit record on the disks of a majority. etcd asks the other nodes once and writes nothing. OpenBao and Vault write an audit log to a file of the leader.\n")
	b.WriteString("- **Hizo over HTTP**: `json` is a reveal as JSON, and `kv` a read by Vault's API. The digit is the version of HTTP. With HTTP/1.1 each client has its own connection. OpenBao and Vault are read over HTTP/2.\n")
	b.WriteString("\n### Aims\n")
	r.writeAims(&b, aims)
	b.WriteString(r.httpCost)
	r.writeCells(&b)
	return b.String()
}

func (r *report) writeAims(b *strings.Builder, aims []aim) {
	b.WriteString("\n| | clients | against | before | now | single rounds | aim | |\n|---|---:|---|---:|---:|---:|---:|---|\n")
	for _, aim := range aims {
		op := cmp.Or(aim.op, aim.base.op)
		if len(r.cells[aim.base]) == 0 || len(r.cells[cell{hizoNow, op, aim.base.clients}]) == 0 {
			continue
		}
		before := ""
		if xs := r.ratios(hizoBefore, op, aim.base, aim.of); len(xs) > 0 {
			before = fmt.Sprintf("%.2f×", harness.Quantile(xs, 0.5))
		}
		xs := r.ratios(hizoNow, op, aim.base, aim.of)
		verdict := "met"
		if now := harness.Quantile(xs, 0.5); now < aim.least || aim.most > 0 && now > aim.most {
			verdict = "**missed**"
		}
		fmt.Fprintf(b, "| %s | %d | %s | %s | **%.2f×** | %.2f to %.2f | %g× | %s |\n",
			aim.text, aim.base.clients, r.system(aim.base.system).version, before, harness.Quantile(xs, 0.5),
			slices.Min(xs), slices.Max(xs), aim.least+aim.most, verdict)
	}
}

func (r *report) writeCells(b *strings.Builder) {
	b.WriteString("\n### All figures\n\nCPU time is for one request. Memory is that of the largest node after the measurement, without mapped files.\n\n" +
		"| clients | operation | system | requests/s | p50, ms | p99, ms | leader, µs | a follower, µs | clients, µs | memory, MB |\n|---:|---|---|---:|---:|---:|---:|---:|---:|---:|\n")
	for _, n := range r.o.clients {
		for _, op := range r.o.ops {
			for _, s := range r.systems {
				if len(r.cells[cell{s.name, op, n}]) == 0 {
					continue
				}
				m := func(of figure) float64 { return harness.Quantile(r.figures(cell{s.name, op, n}, of), 0.5) }
				fmt.Fprintf(b, "| %d | %s | %s | %.0f | %.2f | %.2f | %.0f | %.0f | %.0f | %.0f |\n",
					n, op, s.version, m(rate), m(p50), m(p99), m(leaderTime), m(followerTime), m(clientTime),
					m(nodeMemory))
			}
		}
	}
}
