package testbed

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strconv"
	"time"
)

// throttlePeriod is the default period of a container's CPU limit on Linux.
const throttlePeriod = 100 * time.Millisecond

// throttleScript is a shell script that alternately pauses and resumes processes until its standard
// input is closed. It runs as a separate process, because a goroutine would be delayed by the load
// that this program generates. The arguments are the seconds to run, the seconds to pause, and the
// process IDs.
const throttleScript = `run=$1 pause=$2; shift 2
wait_for() { read -rt "$1"; [ $? -gt 128 ]; }
while wait_for "$run" && kill -STOP "$@" && wait_for "$pause"; do kill -CONT "$@"; done
kill -CONT "$@"`

// Throttle lets the nodes' current processes run only for the duration `part` in every 100 ms, as a
// container's CPU limit does. If `together` is true, all nodes run and pause at the same times.
// Call stop to remove the limit.
func Throttle(nodes []*Node, part time.Duration, together bool) (stop func()) {
	size := 1
	if together {
		size = len(nodes)
	}
	var inputs []io.Closer
	var scripts []*exec.Cmd
	for group := range slices.Chunk(nodes, size) {
		cmd := exec.Command("bash", "-c", throttleScript, "throttle", fmt.Sprint(part.Seconds()),
			fmt.Sprint((throttlePeriod - part).Seconds()))
		for _, n := range group {
			cmd.Args = append(cmd.Args, strconv.Itoa(n.PID()))
		}
		input, err := cmd.StdinPipe()
		if err != nil || cmd.Start() != nil {
			panic("bash cannot be started")
		}
		inputs, scripts = append(inputs, input), append(scripts, cmd)
		time.Sleep(throttlePeriod / time.Duration(len(nodes))) // gives each group another offset
	}
	return func() {
		for i, cmd := range scripts {
			_ = inputs[i].Close()
			_ = cmd.Wait() // fails only if a node has exited
		}
	}
}

// tokenBucket returns the arguments of tc that limit what a device sends (see tc-tbf(8)).
func tokenBucket(device string, kbit int) []string {
	return []string{
		"qdisc", "replace", "dev", device, "root", "tbf", "rate", fmt.Sprint(kbit, "kbit"), "burst", "4k",
		"latency", "400ms",
	}
}

// LimitBandwidth limits the traffic to a node to kbit kbit/s. Call lift to remove the limit.
func LimitBandwidth(n *Node, kbit int) (lift func() error, err error) {
	device := fmt.Sprint("veth", n.Number)
	return func() error { return run("tc", "qdisc", "del", "dev", device, "root") },
		run("tc", tokenBucket(device, kbit)...)
}

// NewSlowClient creates a network namespace whose link to the nodes has the given bandwidth in each
// direction, in kbit/s. It returns the command-line prefix that runs a program in that namespace.
// Only one such namespace can exist at a time. Call `remove` afterward, even after an error.
func NewSlowClient(kbit int) (prefix []string, remove func() error, err error) {
	remove = func() error {
		return errors.Join(run("ip", "link", "del", "vethslow"), run("ip", "netns", "del", "slow"))
	}
	for _, step := range [][]string{
		{"ip", "netns", "add", "slow"},
		{"ip", "link", "add", "vethslow", "type", "veth", "peer", "name", "eth0", "netns", "slow"},
		{"ip", "link", "set", "vethslow", "master", "br0", "up"},
		{"ip", "-n", "slow", "addr", "add", Addr(200) + "/24", "dev", "eth0"},
		// Always use the same MAC address, because the nodes may have cached the MAC address of an
		// earlier slow client.
		{"ip", "-n", "slow", "link", "set", "eth0", "address", "02:00:00:00:00:c8", "up"},
		append([]string{"tc"}, tokenBucket("vethslow", kbit)...),
		append([]string{"tc", "-n", "slow"}, tokenBucket("eth0", kbit)...),
	} {
		if err := run(step[0], step[1:]...); err != nil {
			return nil, remove, err
		}
	}
	return []string{"ip", "netns", "exec", "slow"}, remove, nil
}
