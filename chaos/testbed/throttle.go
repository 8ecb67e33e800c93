package testbed

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// throttlePeriod is the default period of a container's CPU limit on Linux.
const throttlePeriod = 100 * time.Millisecond

// Throttle lets nodes run only for the given part of every 100 ms, as a container's CPU limit does.
// If `together` is true, all nodes run at the same moments. Otherwise each has a random offset.
// Calling the result lets the nodes run freely again.
func Throttle(nodes []*Node, part time.Duration, together bool) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	start := time.Now()
	for _, n := range nodes {
		wg.Go(func() {
			next := start
			if !together {
				next = next.Add(rand.N(throttlePeriod))
			}
			for ; ctx.Err() == nil; next = next.Add(throttlePeriod) {
				_ = n.Pause(true) // fails only if the process has exited
				time.Sleep(time.Until(next))
				_ = n.Pause(false)
				time.Sleep(part)
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// tokenBucket returns the arguments of tc that limit what a device sends (see tc-tbf(8)).
func tokenBucket(device string, kbit int) []string {
	return []string{
		"qdisc", "replace", "dev", device, "root", "tbf", "rate", fmt.Sprint(kbit, "kbit"), "burst", "4k",
		"latency", "400ms",
	}
}

// LimitBandwidth limits the traffic to a node, in kbit/s. Calling the result removes the limit.
func LimitBandwidth(n *Node, kbit int) (lift func() error, err error) {
	device := fmt.Sprint("veth", n.Number)
	return func() error { return run("tc", "qdisc", "del", "dev", device, "root") },
		run("tc", tokenBucket(device, kbit)...)
}

// NewSlowClient creates a network namespace whose link to the nodes has the given bandwidth in each
// direction, in kbit/s. It returns the command-line prefix that runs a program there. Call it at
// most once.
func NewSlowClient(kbit int) (prefix []string, err error) {
	for _, step := range [][]string{
		{"ip", "netns", "add", "slow"},
		{"ip", "link", "add", "vethslow", "type", "veth", "peer", "name", "eth0", "netns", "slow"},
		{"ip", "link", "set", "vethslow", "master", "br0", "up"},
		{"ip", "-n", "slow", "addr", "add", Addr(200) + "/24", "dev", "eth0"},
		{"ip", "-n", "slow", "link", "set", "eth0", "up"},
		append([]string{"tc"}, tokenBucket("vethslow", kbit)...),
		append([]string{"tc", "-n", "slow"}, tokenBucket("eth0", kbit)...),
	} {
		if err := run(step[0], step[1:]...); err != nil {
			return nil, err
		}
	}
	return []string{"ip", "netns", "exec", "slow"}, nil
}
