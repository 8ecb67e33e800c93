package soak

import (
	"fmt"
	"slices"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

// Limits on a node's anonymous memory (RssAnon), in MB.
const (
	maxSteadyMB = 150
	maxPeakMB   = 250
)

const (
	// warmRequests is the number of requests that it takes to fill a node's caches and log. Growth
	// during this warm-up is ignored.
	warmRequests = 70_000
	minSamples   = 15
)

// quantity is a resource whose usage must not keep growing.
type quantity struct {
	name string
	of   func(sample) float64
	// The run is split into thirds. The sum of the next three allowances is how much the value may
	// grow from one third to the next.
	noise      float64 // absolute allowance
	share      float64 // allowance as a fraction of the earlier value
	perRequest float64 // allowance for each request served in between
	// waits is true if the value includes time spent waiting for a CPU. Such a value is allowed to
	// grow in proportion to the machine's load average.
	waits bool
}

var quantities = []quantity{
	{name: "anonymous memory (MB)", of: func(s sample) float64 { return s.anonymous }, noise: 8},
	{name: "mapped files (MB)", of: func(s sample) float64 { return s.mapped }, noise: 32},
	// The number of database files grows with the state, and the database keeps them all open.
	{name: "descriptors", of: func(s sample) float64 { return s.descriptors }, noise: 10, perRequest: 1.0 / 10_000},
	{name: "goroutines", of: func(s sample) float64 { return s.goroutines }, noise: 10},
	{name: "disk (MB)", of: func(s sample) float64 { return s.disk }, noise: 32, perRequest: 1500 / 1e6},
	// Use the 10th latency percentile, which is insensitive to other load on the machine. Other
	// programs delay many calls, but the fastest calls slow down only if the node itself does.
	{name: "latency, p10 (ms)", of: func(s sample) float64 { return s.fast }, noise: 2, share: 0.25, waits: true},
}

// judge checks the samples of one node, and returns a message for each limit that is exceeded.
func judge(samples []sample) (findings []string) {
	usual, peak := maxMemory(samples)
	if usual >= maxSteadyMB {
		findings = append(findings, fmt.Sprintf("anonymous memory stayed at %.0f MB, and the limit is %d",
			usual, maxSteadyMB))
	}
	if peak >= maxPeakMB {
		findings = append(findings, fmt.Sprintf("peak of %.0f MB, and the limit is %d", peak, maxPeakMB))
	}
	if last := samples[len(samples)*3/4:]; 2*len(responsive(last)) <= len(last) {
		findings = append(findings, "no response in half of the last quarter of the run")
	}
	parts := thirds(samples)
	if parts == nil {
		return findings
	}
	requests := levels(parts, func(s sample) float64 { return s.requests })
	busy := levels(parts, func(s sample) float64 { return max(1, s.busy) })
	for _, q := range quantities {
		v := levels(parts, q.of)
		grew := func(i int) bool {
			allowed := v[i] + q.noise + q.share*v[i] + q.perRequest*(requests[i+1]-requests[i])
			if q.waits {
				allowed *= max(1, busy[i+1]/busy[i])
			}
			return v[i+1] > allowed
		}
		// Report growth only if the value rose twice in a row. A single rise may only mean that the
		// node became the leader.
		if grew(0) && grew(1) {
			findings = append(findings, fmt.Sprintf("trend in %s: %.4g, %.4g, %.4g", q.name, v[0], v[1], v[2]))
		}
	}
	return findings
}

// maxMemory returns a node's highest sustained memory use and its highest peak. Sustained use is
// the median of five consecutive samples, which filters out brief spikes.
func maxMemory(samples []sample) (usual, peak float64) {
	var all []float64
	for _, s := range samples {
		peak = max(peak, s.peak)
		if all = append(all, s.anonymous); len(all) >= 5 {
			usual = max(usual, harness.Quantile(all[len(all)-5:], 0.5))
		}
	}
	return usual, peak
}

func responsive(samples []sample) []sample {
	return slices.DeleteFunc(slices.Clone(samples), func(s sample) bool { return s.unresponsive })
}

// thirds splits the samples taken after the warm-up into three consecutive groups. It returns nil
// if there are fewer than minSamples such samples.
func thirds(samples []sample) [][]sample {
	warm := slices.DeleteFunc(responsive(samples), func(s sample) bool { return s.requests < warmRequests })
	n := len(warm)
	if n < minSamples {
		return nil
	}
	return [][]sample{warm[:n/3], warm[n/3 : 2*n/3], warm[2*n/3:]}
}

// levels returns the lower quartile of each group of samples. A leak raises the lower quartile; a
// short burst does not.
func levels(parts [][]sample, of func(sample) float64) (out []float64) {
	for _, part := range parts {
		var values []float64
		for _, s := range part {
			values = append(values, of(s))
		}
		out = append(out, harness.Quantile(values, 0.25))
	}
	return out
}

const summaryHeading = "| node | anonymous MB, highest median | peak MB | anonymous MB | mapped MB | descriptors | goroutines | disk MB | p10 ms |\n" +
	"|---|--:|--:|--:|--:|--:|--:|--:|--:|\n"

// summary returns a node's row in the results table. The row shows the values that the judge
// function checks.
func summary(node string, samples []sample) string {
	usual, peak := maxMemory(samples)
	row := fmt.Sprintf("| %s | %.0f | %.0f |", node, usual, peak)
	for _, q := range quantities {
		switch v := levels(thirds(samples), q.of); {
		case v == nil:
			row += " |"
		case v[0] < 10:
			row += fmt.Sprintf(" %.1f, %.1f, %.1f |", v[0], v[1], v[2])
		default:
			row += fmt.Sprintf(" %.0f, %.0f, %.0f |", v[0], v[1], v[2])
		}
	}
	return row + "\n"
}
