package soak

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// sample holds the resource usage of one node in one period. Sizes are in MB (10^6 bytes), times in
// milliseconds.
type sample struct {
	requests          float64 // requests that the cluster has completed since the start of the run
	anonymous, peak   float64 // median and maximum of anonymous memory (RssAnon)
	mapped            float64 // file-backed memory (RssFile)
	runtime           float64 // memory that the Go runtime has obtained from the OS and not released
	descriptors       float64
	goroutines        float64
	disk              float64
	fast, usual, slow float64 // 10th, 50th and 99th latency percentiles
	busy              float64 // load average of the machine, per CPU
	// unresponsive is true if the node did not respond. Only the requests, anonymous and peak
	// fields are then valid.
	unresponsive bool
}

const heading = "    time node  requests  anon MB  peak MB  Go MB  mapped MB  descriptors  goroutines  disk MB  p10 ms  p50 ms  p99 ms  load"

func (s sample) String() string {
	memory := fmt.Sprintf("%9.0f %8.0f %8.0f", s.requests, s.anonymous, s.peak)
	if s.unresponsive {
		return memory + "  no response"
	}
	return memory + fmt.Sprintf(" %6.0f %10.0f %12.0f %11.0f %8.0f %7.1f %7.1f %7.1f %5.1f", s.runtime, s.mapped,
		s.descriptors, s.goroutines, s.disk, s.fast, s.usual, s.slow, s.busy)
}

// readings collects the measurements of one period. It is safe for concurrent use.
type readings struct {
	mu   sync.Mutex
	list []float64
}

func (r *readings) add(v float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = append(r.list, v)
}

func (r *readings) take() (list []float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list, r.list = r.list, nil
	return list
}

// observe takes and prints a sample in each period, until ctx is done.
func observe(ctx context.Context, n *testbed.Node, l *load, period time.Duration) (samples []sample, err error) {
	one, err := l.admin.Node(n.ClientAddr())
	if err != nil {
		return nil, err
	}
	defer one.Close()
	var memory, status readings
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		// Poll for the peak memory, because the kernel's own peak (VmHWM) includes mapped files.
		// The interval is short enough to catch the memory spike from hashing a password.
		for tick := time.Tick(40 * time.Millisecond); wait(ctx, tick); {
			if mb, err := testbed.MemoryMB(n.PID(), "RssAnon"); err == nil {
				memory.add(mb)
			}
		}
	})
	wg.Go(func() {
		for tick := time.Tick(period / 20); wait(ctx, tick); {
			begun := time.Now()
			if _, err := one.Cluster().Status(ctx, &hizov1.StatusRequest{}); err == nil {
				status.add(time.Since(begun).Seconds() * 1000)
			}
		}
	})
	for begun, tick := time.Now(), time.Tick(period); ctx.Err() == nil; {
		if len(samples) == periods-1 {
			tick = nil // the last period lasts until the run ends
		}
		wait(ctx, tick)
		anonymous, took := memory.take(), status.take()
		s := sample{
			requests: float64(l.completed.Load()), anonymous: harness.Quantile(anonymous, 0.5),
			peak: harness.Quantile(anonymous, 1), disk: diskUsed(n.Data()),
		}
		leads, err := s.read(n)
		name := n.Name
		if leads {
			name, took = name+"*", l.latency.take()
		}
		s.fast, s.usual, s.slow = harness.Quantile(took, 0.1), harness.Quantile(took, 0.5), harness.Quantile(took, 0.99)
		s.unresponsive = err != nil || len(took) == 0
		fmt.Printf("%8s %-4s %s\n", time.Since(begun).Round(time.Second), name, s)
		samples = append(samples, s)
	}
	return samples, nil
}

// read fills in the gauges from the node's metrics and from /proc.
func (s *sample) read(n *testbed.Node) (leads bool, err error) {
	response, err := (&http.Client{
		Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DisableCompression: true},
	}).Get(n.MetricsURL())
	if err != nil {
		return false, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	metric := func(name string) (value float64) {
		_, rest, _ := strings.Cut(string(text), "\n"+name+" ")
		_, missing := fmt.Sscan(rest, &value)
		err = errors.Join(err, missing)
		return value
	}
	s.runtime = (metric("go_memstats_sys_bytes") - metric("go_memstats_heap_released_bytes")) / 1e6
	s.descriptors, s.goroutines = metric("process_open_fds"), metric("go_goroutines")
	leads = metric("hizo_leader") == 1
	mapped, gone := testbed.MemoryMB(n.PID(), "RssFile")
	s.mapped = mapped
	var machine syscall.Sysinfo_t
	err = errors.Join(err, gone, syscall.Sysinfo(&machine))
	s.busy = float64(machine.Loads[0]) / (1 << 16) / float64(runtime.NumCPU())
	return leads, err
}

// diskUsed returns the disk usage of a directory in MB. Hard-linked files, which snapshots share
// with the state, count once.
func diskUsed(dir string) (mb float64) {
	seen := map[uint64]bool{}
	// ignore errors: the node deletes files during the walk
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var stat syscall.Stat_t
		if syscall.Lstat(path, &stat) == nil && !seen[stat.Ino] {
			seen[stat.Ino] = true
			mb += float64(stat.Blocks) * 512 / 1e6
		}
		return nil
	})
	return mb
}
