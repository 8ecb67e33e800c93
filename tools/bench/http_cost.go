package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"time"
)

// The aims for HTTP differ from what Hizo reaches by a few per cent, and the speed of a machine changes by more than that within
// seconds. So they have rounds of their own, in which the operations take many short turns.
const (
	costClients = 64
	costTurns   = 12
	costTurn    = 400 * time.Millisecond
)

var httpAims = []aim{
	{text: "servers' processor time for a JSON reveal over HTTP/1.1, to gRPC", op: "json1", base: cell{hizoNow, "read", costClients}, of: serversTime, most: 2},
	{text: "servers' processor time for a JSON reveal over HTTP/2, to gRPC", op: "json2", base: cell{hizoNow, "read", costClients}, of: serversTime, most: 2},
	{text: "KV reads a second over HTTP/1.1, to reveals by gRPC", op: "kv1", base: cell{hizoNow, "read", costClients}, of: rate, least: 0.5},
	{text: "KV reads a second over HTTP/2, to reveals by gRPC", op: "kv2", base: cell{hizoNow, "read", costClients}, of: rate, least: 0.5},
}

// costRound measures the cells of httpAims once. Their order is random in each turn, so that none always follows the same other.
func (r *report) costRound(ctx context.Context, out io.Writer) error {
	now := r.system(hizoNow)
	cells := []cell{{hizoNow, "read", costClients}}
	ops := []operation{now.read}
	for _, name := range httpReads {
		cells, ops = append(cells, cell{hizoNow, name, costClients}), append(ops, now.http[name])
	}
	turns := make([][]measurement, len(cells))
	for range costTurns {
		for _, i := range rand.Perm(len(cells)) {
			m, err := r.system(cells[i].system).measure(ctx, costClients, costTurn, ops[i])
			if err != nil {
				return fmt.Errorf("%s: %s: %w", cells[i].system, cells[i].op, err)
			}
			turns[i] = append(turns[i], m)
		}
	}
	for i, c := range cells {
		m := together(turns[i])
		r.cells[c] = append(r.cells[c], m)
		fmt.Fprintf(out, "  %-17s %-5s %6.0f /s  servers %6.1f µs\n", c.system, c.op, m.rate, serversTime(m))
	}
	return nil
}

// together returns the rate and the servers' times over turns of the same length. It takes no median, which would leave out work that
// only some turns have, such as a flush of the database.
func together(turns []measurement) (all measurement) {
	for _, m := range turns {
		all.rate += m.rate / float64(len(turns))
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
	fmt.Fprintf(&b, "\n## Aims for HTTP\n\nMedians of %d rounds of their own. In each round, every operation runs %d times for %s, in random order. `make bench SCENARIO=http` measures only these.\n",
		r.o.rounds, costTurns, costTurn)
	r.writeAims(&b, httpAims)
	return b.String()
}
