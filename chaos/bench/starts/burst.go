package starts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// burst describes jobs that all start at the same moment.
type burst struct {
	part, text string
	jobs       int

	oneAddress, secretIDs, kill, watch bool
	// others lists the systems to run the burst against, in addition to the current Hizo build.
	others []string
}

// bursts returns the selected bursts. The "large" burst runs before the "watch" burst, so that
// memory left over from watches does not inflate the "large" result.
func (o *options) bursts() []burst {
	var slow []string
	if o.beforeNAT {
		slow = []string{hizoBefore}
	}
	return slices.DeleteFunc([]burst{
		{part: "burst", text: "many addresses", jobs: o.jobs, others: []string{hizoBefore, vaultUsual, vaultBest}},
		{part: "nat", text: "one address", jobs: o.jobs, oneAddress: true, others: slow},
		{part: "large", text: "many addresses", jobs: 5 * o.jobs},
		{part: "secret-id", text: "one-time secret ids", jobs: o.jobs, secretIDs: true},
		{part: "kill", text: "leader killed in the middle", jobs: o.jobs, kill: true},
		{part: "watch", text: "each keeps a watch", jobs: o.jobs, watch: true},
	}, func(k burst) bool { return !o.has(k.part) })
}

// row returns the report's row name for one measurement of the burst.
func (k burst) row(figure string) string { return k.part + ": " + figure }

// burstRound runs each selected burst once on each of its systems.
func (b *bench) burstRound(ctx context.Context) error {
	for _, k := range b.bursts() {
		for _, s := range b.systems {
			if s.name != hizoNow && !slices.Contains(k.others, s.name) {
				continue
			}
			if err := b.runBurst(ctx, s, k); err != nil {
				return fmt.Errorf("%s, %s: %w", s.name, k.part, err)
			}
		}
	}
	return nil
}

// newOrder prepares the jobs of a burst, and returns the order that tells worker processes to run
// them. The jobs use source IP addresses that no earlier burst has used.
func (b *bench) newOrder(ctx context.Context, s *system, k burst) (order, error) {
	t, _, err := b.newTarget(ctx, s, usualValues)
	if err != nil {
		return order{}, err
	}
	if s.hizo != nil {
		t.Addrs = s.hizo.Addrs()
	}
	if t.Watch, t.SecretIDs = k.watch, k.secretIDs; k.secretIDs {
		t.Credentials = make([]string, k.jobs)
		err = harness.Repeat(ctx, k.jobs, 32, func(ctx context.Context, i int) error {
			id, err := s.hizo.Admin.Identities().CreateSecretID(ctx,
				&hizov1.CreateSecretIDRequest{Workload: t.Workload})
			t.Credentials[i] = id.GetSecretId()
			return err
		})
	}
	o := order{Target: t, To: k.jobs, Source: cpuSources + b.sources, Sources: k.jobs}
	if k.oneAddress {
		o.Sources = 1
	}
	b.sources += o.Sources
	return o, err
}

func (b *bench) runBurst(ctx context.Context, s *system, k burst) error {
	o, err := b.newOrder(ctx, s, k)
	if err != nil {
		return err
	}
	syscall.Sync() // flush dirty pages, so they do not slow down this system
	before, err := s.state(ctx)
	if err != nil {
		return err
	}
	var (
		background          sync.WaitGroup
		over                = make(chan struct{})
		peaks               map[int]float64
		slowest             time.Duration
		plannedTerms        uint64
		operatorErr, killed error

		begun               time.Time
		last                time.Duration
		done, failed, dials int64
		reasons             = map[string]int{}
	)
	err = runJobs(ctx, o, func() {
		background.Go(func() { peaks = peakMemory(s.pids(), over) })
		if s.hizo != nil {
			background.Go(func() { slowest, operatorErr = operate(ctx, s.hizo, over) })
		}
		begun = time.Now()
	}, func(job outcome) {
		if job.Error != "" {
			failed++
			reasons[job.Error]++
		}
		if job.Late {
			return
		}
		done, dials, last = done+1, dials+job.Connections, time.Since(begun)
		if k.kill && done == int64(k.jobs+1)/2 {
			background.Go(func() { plannedTerms, killed = killLeader(ctx, s) })
		}
	})
	close(over)
	background.Wait()
	if err := errors.Join(err, killed); err != nil {
		return err
	}
	after, err := s.state(ctx)
	if err != nil {
		return err
	}
	elections := after.term - before.term - plannedTerms
	b.add(s, k.row(rowFailed), float64(failed))
	b.add(s, k.row(rowLast), last.Seconds())
	b.add(s, k.row(rowConnections), float64(dials)/float64(k.jobs))
	b.add(s, k.row(rowMemory), max(peaks[before.pid], peaks[after.pid]))
	if s.hizo != nil {
		b.add(s, k.row(rowElections), float64(elections))
		b.add(s, k.row(rowOperator), slowest.Seconds())
	}
	frequent := slices.SortedFunc(maps.Keys(reasons), func(x, y string) int { return reasons[y] - reasons[x] })
	for _, reason := range frequent[:min(len(frequent), 5)] {
		fmt.Printf("    %d jobs: %s\n", reasons[reason], reason)
	}
	if operatorErr != nil {
		fmt.Println("    operator:", operatorErr)
	}
	if s.name == hizoNow && (failed > 0 || elections > 0 || operatorErr != nil) {
		b.faults = append(b.faults, errors.Join(
			fmt.Errorf("%s: %d of %d jobs failed, %d unplanned elections", k.part, failed, k.jobs, elections),
			operatorErr))
	}
	if !k.kill {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for _, n := range s.hizo.Nodes {
		if err := n.Start(); err != nil { // Start does nothing if the node is running
			return err
		}
	}
	return s.hizo.AwaitHealthy(ctx)
}

// killLeader kills the leader, and returns how many terms it took to elect the next one.
func killLeader(ctx context.Context, s *system) (terms uint64, err error) {
	old, err := s.state(ctx)
	if err != nil {
		return 0, err
	}
	if err := s.hizo.Nodes[old.node].Stop(syscall.SIGKILL); err != nil {
		return 0, err
	}
	next, err := s.state(ctx)
	return next.term - old.term, err
}

// operate simulates an operator who runs commands one after another, each with a new client. It
// stops at the first error, or when the `over` channel is closed. It returns the duration of the
// slowest command.
func operate(ctx context.Context, cluster *testbed.Cluster, over <-chan struct{}) (slowest time.Duration, _ error) {
	for i := 0; ; i++ {
		addrs, begun := cluster.Addrs(), time.Now()
		first := i % len(addrs)
		c, err := client.New(client.Config{
			Addrs: slices.Concat(addrs[first:], addrs[:first]), CA: cluster.CA, Token: client.Token(cluster.Token()),
		})
		if err != nil {
			return slowest, err
		}
		if i%2 == 0 {
			_, err = c.Cluster().Status(ctx, &hizov1.StatusRequest{})
		} else {
			_, err = c.Vaults().ListVaults(ctx, &hizov1.ListVaultsRequest{})
		}
		c.Close()
		if slowest = max(slowest, time.Since(begun)); err != nil {
			return slowest, fmt.Errorf("an operator's call failed: %w", err)
		}
		if i > 0 && !pause(over, 200*time.Millisecond) { // i > 0 ensures that both RPCs run at least once
			return slowest, nil
		}
	}
}

// peakMemory samples the resident memory of processes until the `over` channel is closed. It
// returns the peak of each process in MB.
func peakMemory(pids []int, over <-chan struct{}) map[int]float64 {
	peaks := map[int]float64{}
	for more := true; more; more = pause(over, 50*time.Millisecond) {
		for _, pid := range pids {
			if mb, err := testbed.MemoryMB(pid, "VmRSS"); err == nil { // the process may have been killed
				peaks[pid] = max(peaks[pid], mb)
			}
		}
	}
	return peaks
}

// pause waits for d and returns true. It returns false as soon as the `over` channel is closed.
func pause(over <-chan struct{}, d time.Duration) bool {
	select {
	case <-over:
		return false
	case <-time.After(d):
		return true
	}
}
