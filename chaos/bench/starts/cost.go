package starts

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// cpuSources is the number of source IP addresses used to measure CPU time. It is high enough that
// older builds do not hit their per-address login rate limit.
const cpuSources = 256

// cpuMeter measures the CPU time that a process uses from the meter's creation.
type cpuMeter struct {
	pid   int
	begun time.Time
	used  time.Duration
	err   error
}

func newCPUMeter(pid int) cpuMeter {
	used, err := testbed.CPUTime(pid)
	return cpuMeter{pid, time.Now(), used, err}
}

// read returns the CPU time and the elapsed time, in milliseconds.
func (m cpuMeter) read() (cpu, elapsed float64, err error) {
	used, err := testbed.CPUTime(m.pid)
	return ms(used - m.used), ms(time.Since(m.begun)), errors.Join(m.err, err)
}

func ms(d time.Duration) float64 { return d.Seconds() * 1e3 }

// idleRound measures the CPU usage of all leaders at the same time, while no client is active.
func (b *bench) idleRound(ctx context.Context) error {
	var pids []int
	for _, s := range b.systems {
		leader, err := s.state(ctx)
		if err != nil {
			return err
		}
		pids = append(pids, leader.pid)
	}
	time.Sleep(500 * time.Millisecond) // let the nodes finish with the calls above
	var meters []cpuMeter
	for _, pid := range pids {
		meters = append(meters, newCPUMeter(pid))
	}
	time.Sleep(3 * time.Second)
	for i, s := range b.systems {
		cpu, elapsed, err := meters[i].read()
		if err != nil {
			return err
		}
		b.add(s, rowIdle, 100*cpu/elapsed)
	}
	return nil
}

// cpuRound measures the leader's CPU time per job start, once for each combination of system and
// number of values.
func (b *bench) cpuRound(ctx context.Context) error {
	for _, values := range valueCounts {
		for _, s := range b.systems {
			if err := b.measureCPU(ctx, s, values); err != nil {
				return fmt.Errorf("%s, %d values: %w", s.name, values, err)
			}
		}
	}
	return nil
}

func (b *bench) measureCPU(ctx context.Context, s *system, values int) error {
	t, leader, err := b.newTarget(ctx, s, values)
	if err != nil {
		return err
	}
	if err := t.start(ctx, 0, dialFrom(0), nil); err != nil { // fill the caches
		return err
	}
	syscall.Sync() // flush dirty pages, so they do not slow down this system
	var starts atomic.Int64
	meter := newCPUMeter(leader.pid)
	if err := harness.Repeat(ctx, b.clients, b.clients, func(ctx context.Context, _ int) (err error) {
		for more := true; more; more = err == nil && time.Since(meter.begun) < b.slice {
			i := int(starts.Add(1))
			err = t.start(ctx, i, dialFrom(i%cpuSources), nil)
		}
		return err
	}); err != nil {
		return err
	}
	cpu, elapsed, err := meter.read()
	if err != nil {
		return err
	}
	after, err := s.state(ctx)
	if err != nil {
		return err
	}
	if after.term != leader.term || after.pid != leader.pid {
		err := fmt.Errorf("%s held an election with %d clients and %d values", s.name, b.clients, values)
		fmt.Println(err)
		if s.name == hizoNow {
			b.faults = append(b.faults, err)
		}
	}
	// Subtract the leader's idle CPU usage. Otherwise a system that is slowed by a rate limit would
	// appear to use more CPU time per job start.
	idle := b.median(s.name, rowIdle) / 100 * elapsed
	b.add(s, rowCPU(values), (cpu-idle)/float64(starts.Load()))
	return nil
}

// tripsRound counts the network round trips and Raft entries of a single job start. It reports the
// minimum over several starts, because background work can only increase the counts.
func (b *bench) tripsRound(ctx context.Context) error {
	// rtt is the simulated round-trip time. If it were longer, the client would consider the node
	// too slow and try another node.
	const rtt = 180 * time.Millisecond
	for _, s := range b.systems {
		t, before, err := b.newTarget(ctx, s, usualValues)
		if err != nil {
			return err
		}
		var took [2][]float64 // milliseconds without and with the delay
		// entries[0] holds the number of Raft entries that a job start plus a status call adds.
		// entries[1] holds the number that a status call alone adds.
		var entries [2][]float64
		for i := range 10 {
			begun := time.Now()
			if err := t.start(ctx, i, delayed(dialFrom(i), time.Duration(i%2)*rtt), nil); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			took[i%2] = append(took[i%2], ms(time.Since(begun)))
			for j := range entries { // Hizo audits the status call, which adds an entry of its own
				after, err := s.state(ctx)
				if err != nil {
					return err
				}
				entries[j], before = append(entries[j], float64(after.index-before.index)), after
			}
		}
		b.add(s, rowTrips, math.Round((slices.Min(took[1])-slices.Min(took[0]))/ms(rtt)))
		b.add(s, rowCommits, slices.Min(entries[0])-slices.Min(entries[1]))
	}
	return nil
}

// commandRound measures the CPU time of `hizo run -- true`.
func (b *bench) commandRound(ctx context.Context) error {
	for _, s := range b.systems {
		if s.command == "" {
			continue
		}
		t, _, err := b.newTarget(ctx, s, usualValues)
		if err != nil {
			return err
		}
		ca, jwt := filepath.Join(s.hizo.Dir, "job-ca.pem"), filepath.Join(s.hizo.Dir, "job.jwt")
		if err := errors.Join(os.WriteFile(ca, t.CA, 0o600),
			os.WriteFile(jwt, []byte(t.Credentials[0]), 0o600)); err != nil {
			return err
		}
		// The first run checks a value and warms the page cache. Its CPU time is not counted.
		last := variable(usualValues - 1)
		job := []string{"sh", "-c", fmt.Sprintf(`test "$%s" = %s`, last, valueOf(last))}
		var used []float64
		for range 10 {
			cmd := exec.CommandContext(ctx, s.command, append([]string{"run", "--workload-token", jwt, "--"}, job...)...)
			cmd.Env = []string{
				"PATH=" + os.Getenv("PATH"), "HOME=" + s.hizo.Dir, "HIZO_ADDRS=" + t.Addrs[0], "HIZO_CACERT=" + ca,
			}
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("%s: %w: %s", strings.Join(cmd.Args, " "), err, out)
			}
			used, job = append(used, ms(cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime())), []string{"true"}
		}
		b.add(s, rowCommand, harness.Quantile(used[1:], 0.5))
	}
	return nil
}
