package soak

import (
	"fmt"
	"slices"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
)

// Limits of a node's anonymous memory, in MB.
const (
	mostUsual = 150
	mostPeak  = 250
)

const (
	// warmRequests fill a node's caches and its log. Until then, growth is no trend.
	warmRequests = 70_000
	leastSamples = 15
)

// quantity is something that must not keep growing.
type quantity struct {
	name string
	of   func(sample) float64
	// From one third of the run to the next, it may grow by the sum of these.
	noise      float64 // in its own unit
	share      float64 // of its earlier value
	perRequest float64 // for each request in between
	waits      bool    // for processors, so it may also grow as the machine's load does
}

var quantities = []quantity{
	{name: "anonymous memory (MB)", of: func(s sample) float64 { return s.anonymous }, noise: 8},
	{name: "mapped files (MB)", of: func(s sample) float64 { return s.mapped }, noise: 32},
	// The state has more files as it grows, and the database keeps them open.
	{name: "descriptors", of: func(s sample) float64 { return s.descriptors }, noise: 10, perRequest: 1.0 / 10_000},
	{name: "goroutines", of: func(s sample) float64 { return s.goroutines }, noise: 10},
	{name: "disk (MB)", of: func(s sample) float64 { return s.disk }, noise: 32, perRequest: 1500 / 1e6},
	// Other programs on the machine delay many calls. A node that gets slower delays its fastest calls too.
	{name: "latency, p10 (ms)", of: func(s sample) float64 { return s.fast }, noise: 2, share: 0.25, waits: true},
}

// judge returns what is wrong with the samples of one node.
func judge(samples []sample) (findings []string) {
	usual, peak := mostMemory(samples)
	if usual >= mostUsual {
		findings = append(findings, fmt.Sprintf("anonymous memory stayed at %.0f MB, and the limit is %d", usual, mostUsual))
	}
	if peak >= mostPeak {
		findings = append(findings, fmt.Sprintf("peak of %.0f MB, and the limit is %d", peak, mostPeak))
	}
	if last := samples[len(samples)*3/4:]; 2*len(answers(last)) <= len(last) {
		findings = append(findings, "no answer in half of the last quarter of the run")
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
		// One step is no trend: the node may have become the leader.
		if grew(0) && grew(1) {
			findings = append(findings, fmt.Sprintf("trend in %s: %.4g, %.4g, %.4g", q.name, v[0], v[1], v[2]))
		}
	}
	return findings
}

// mostMemory returns the highest median of five samples in a row, and the highest peak. In a short run, one login can fill a sample.
func mostMemory(samples []sample) (usual, peak float64) {
	var all []float64
	for _, s := range samples {
		peak = max(peak, s.peak)
		if all = append(all, s.anonymous); len(all) >= 5 {
			usual = max(usual, harness.Quantile(all[len(all)-5:], 0.5))
		}
	}
	return usual, peak
}

func answers(samples []sample) []sample {
	return slices.DeleteFunc(slices.Clone(samples), func(s sample) bool { return s.silent })
}

// thirds divides the samples of the warm node into three parts. It returns nil if they are too few.
func thirds(samples []sample) [][]sample {
	warm := slices.DeleteFunc(answers(samples), func(s sample) bool { return s.requests < warmRequests })
	n := len(warm)
	if n < leastSamples {
		return nil
	}
	return [][]sample{warm[:n/3], warm[n/3 : 2*n/3], warm[2*n/3:]}
}

// levels returns the lower quartile of each part. A leak raises the low values, and a burst does not.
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

// summary returns a node's row of the table, with the figures that judge compares.
func summary(node string, samples []sample) string {
	usual, peak := mostMemory(samples)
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
