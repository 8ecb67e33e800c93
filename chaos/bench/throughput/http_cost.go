package throughput

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"time"
)

// The targets in httpAims allow differences of only a few percent, but a machine's speed varies by
// more than that within seconds. costRound therefore alternates between the operations in many
// short time slices.
const (
	costClients = 64
	costSlices  = 12
)

var httpAims = []aim{
	{
		text: "servers' CPU time for a reveal by gRPC", base: cell{hizoBefore, "grpc", costClients},
		of: serversTime, most: 1.05,
	},
	{
		text: "servers' CPU time for a JSON reveal over HTTP/1.1, to gRPC", op: "json1",
		base: cell{hizoNow, "read", costClients}, of: serversTime, most: 2,
	},
	{
		text: "servers' CPU time for a JSON reveal over HTTP/2, to gRPC", op: "json2",
		base: cell{hizoNow, "read", costClients}, of: serversTime, most: 2,
	},
	{
		text: "KV reads a second over HTTP/1.1, to reveals by gRPC", op: "kv1",
		base: cell{hizoNow, "read", costClients}, of: rate, least: 0.5,
	},
	{
		text: "KV reads a second over HTTP/2, to reveals by gRPC", op: "kv2", base: cell{hizoNow, "read", costClients},
		of: rate, least: 0.5,
	},
}

// measureCosts runs the rounds for httpAims. The comparison with the older build comes first and has
// its own rounds, so that both clusters have served the same load. Otherwise the deferred work of the
// HTTP requests, such as compactions, would count against the current build.
func (r *report) measureCosts(ctx context.Context, out io.Writer) error {
	now := r.system(hizoNow)
	if r.o.before != "" {
		cells := []cell{{hizoNow, "grpc", costClients}, {hizoBefore, "grpc", costClients}}
		for round := range r.o.rounds {
			fmt.Fprintln(out, "CPU time of both builds, round", round+1)
			if err := r.costRound(ctx, out, cells, []operation{now.read, r.system(hizoBefore).read}); err != nil {
				return err
			}
		}
	}
	cells, ops := []cell{{hizoNow, "read", costClients}}, []operation{now.read}
	for _, name := range httpReads {
		cells, ops = append(cells, cell{hizoNow, name, costClients}), append(ops, now.http[name])
	}
	for round := range r.o.rounds {
		fmt.Fprintln(out, "CPU time of each protocol, round", round+1)
		if err := r.costRound(ctx, out, cells, ops); err != nil {
			return err
		}
	}
	return nil
}

// costRound measures each operation, and stores the result of ops[i] in cells[i]. It shuffles the
// operations for each time slice, so that their order does not bias the results.
func (r *report) costRound(ctx context.Context, out io.Writer, cells []cell, ops []operation) error {
	samples := make([][]measurement, len(cells))
	for range costSlices {
		for _, i := range rand.Perm(len(cells)) {
			m, err := r.system(cells[i].system).measure(ctx, costClients, r.o.slice, ops[i])
			if err != nil {
				return fmt.Errorf("%s: %s: %w", cells[i].system, cells[i].op, err)
			}
			samples[i] = append(samples[i], m)
		}
	}
	for i, c := range cells {
		m := aggregate(samples[i])
		r.cells[c] = append(r.cells[c], m)
		fmt.Fprintf(out, "  %-17s %-5s %6.0f /s  servers %6.1f µs\n", c.system, c.op, m.rate, serversTime(m))
	}
	return nil
}

// aggregate combines samples of equal duration into their mean rate and mean CPU time per request.
// It uses means because a median would hide occasional work, such as a memtable flush.
func aggregate(samples []measurement) (all measurement) {
	for _, m := range samples {
		all.rate += m.rate / float64(len(samples))
		all.requests += m.requests
		all.leader += m.leader * time.Duration(m.requests)
		all.follower += m.follower * time.Duration(m.requests)
	}
	all.leader /= time.Duration(all.requests)
	all.follower /= time.Duration(all.requests)
	return all
}

func (r *report) costMarkdown() string {
	var b strings.Builder
	fmt.Fprintf(&b,
		"\n### Aims for HTTP\n\nMedians of %d rounds of their own. In each round, every operation runs %d times for %s, in random order. `make bench SCENARIO=http` measures only these.\n",
		r.o.rounds, costSlices, r.o.slice)
	r.writeAims(&b, httpAims)
	return b.String()
}
