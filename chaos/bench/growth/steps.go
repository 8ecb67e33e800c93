package growth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

func (b *bench) start(ctx context.Context) error {
	var seconds []float64
	for range rounds {
		took, err := b.Restart(ctx)
		if err != nil {
			return err
		}
		seconds = append(seconds, took.Seconds())
	}
	b.add(figure{name: "start until unsealed", unit: "s", value: harness.Quantile(seconds, 0.5), compared: true})
	return nil
}

func (b *bench) calls(ctx context.Context) error {
	return errors.Join(b.cost(ctx, "reveal", 1000, 16, b.reveal), b.cost(ctx, "put", 1000, 16, b.put))
}

// watches checks that a put costs at most 10% more with 2,000 unrelated watches open than with 10.
// To cancel out changes in machine speed, it divides the leader's CPU time by the CPU time of a
// follower, which serves no watches.
func (b *bench) watches(ctx context.Context) error {
	var tokens []string
	// use several users, because the number of watches per user is limited
	for _, name := range []string{"w1", "w2", "w3", "w4"} {
		password := []byte(b.Password)
		_, err1 := b.Admin.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: name, Password: password})
		_, err2 := b.Admin.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: name})
		login, err := b.Admin.Auth().Login(ctx, &hizov1.LoginRequest{User: name, Password: password})
		if err := errors.Join(err1, err2, err); err != nil {
			return err
		}
		tokens = append(tokens, login.GetToken())
	}
	var few, many costs
	var ratios []float64
	for i := range 3 {
		if err := errors.Join(b.watched(ctx, &few, tokens, 10), b.watched(ctx, &many, tokens, 2000)); err != nil {
			return err
		}
		ratios = append(ratios, many.relative[i]/few.relative[i])
	}
	b.add(figure{
		name: "put with 2,000 watches: CPU time", unit: "µs", value: harness.Quantile(many.micros, 0.5), compared: true,
	})
	b.add(figure{name: "the same, against 10 watches", unit: "×", value: harness.Quantile(ratios, 0.5), most: 1.1})
	b.add(figure{name: "puts a second with 2,000 watches", value: harness.Quantile(many.perSecond, 0.5)})
	return nil
}

func (b *bench) watched(ctx context.Context, c *costs, tokens []string, n int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	var clients [20]*client.Client
	for i := range clients {
		clients[i], err = client.New(client.Config{
			Addrs: []string{leader.ClientAddr()}, CA: b.CA, Token: client.Token(tokens[i%len(tokens)]),
		})
		if err != nil {
			return err
		}
		defer clients[i].Close()
	}
	err = harness.Repeat(ctx, n, 100, func(ctx context.Context, i int) error {
		filter := &hizov1.WatchRequest_Filter{Vault: "ml", Path: path(secrets - 1 - i)}
		stream, err := clients[i%len(clients)].Watches().Watch(ctx, &hizov1.WatchRequest{
			Filters: []*hizov1.WatchRequest_Filter{filter},
		})
		if err == nil {
			_, err = stream.Recv()
		}
		return err
	})
	// The first batch of puts is a warm-up that lets the leader's heap size settle. Only the second
	// batch is measured. Each batch is long enough to include a garbage collection.
	return errors.Join(err, harness.Repeat(ctx, 17_000, 64, b.put), b.round(ctx, c, 17_000, 64, b.put))
}

func (b *bench) audit(ctx context.Context) error {
	verified, err := b.awaitCheckpoint(ctx)
	if err := errors.Join(err, harness.Repeat(ctx, 1000, 64, b.reveal)); err != nil {
		return err
	}
	if _, err := b.awaitCheckpoint(ctx); err != nil {
		return err
	}
	prove := func(ctx context.Context, i int) error {
		_, err := b.Admin.Audit().Prove(ctx, &hizov1.ProveRequest{Sequence: uint64(b.records / 50 * i)})
		return err
	}
	search := func(ctx context.Context, _ int) error {
		req := &hizov1.SearchRequest{UntilUnixMs: b.early, Limit: 100}
		for {
			page, err := b.Admin.Audit().Search(ctx, req)
			if err != nil || len(page.GetRecords()) > 0 {
				return err
			}
			if req.Before = page.GetNextBefore(); req.Before == 0 {
				return errors.New("the search has found nothing")
			}
		}
	}
	// Measure only the RPC that `hizo audit verify --state` makes. Running the command itself would
	// take minutes, because it would first have to verify the whole log.
	verify := func(ctx context.Context, _ int) error {
		_, err := testbed.Export(ctx, b.Admin, verified, io.Discard)
		return err
	}
	return errors.Join(b.cost(ctx, "verify 1,000 new records", 1, 1, verify), b.cost(ctx, "prove", 50, 1, prove),
		b.cost(ctx, "search with --until", 2, 1, search))
}

// awaitCheckpoint waits for the next audit checkpoint, and returns the number of records that it
// covers.
func (b *bench) awaitCheckpoint(ctx context.Context) (size uint64, err error) {
	first, _ := b.Admin.Audit().LatestCheckpoint(ctx, &hizov1.CheckpointRequest{})
	err = testbed.Await(ctx, "the next checkpoint", func(ctx context.Context) error {
		now, err := b.Admin.Audit().LatestCheckpoint(ctx, &hizov1.CheckpointRequest{})
		if size = now.GetSize(); err == nil && size == first.GetSize() {
			return errors.New("there is none")
		}
		return err
	})
	return size, err
}

// backup measures read latency during at least 30 s of back-to-back backups, and then for the same
// time without backups.
func (b *bench) backup(ctx context.Context) error {
	const pause = 5 * time.Millisecond
	begun, made := time.Now(), 0
	during, err := callDuring(ctx, pause, b.reveal, func() (err error) {
		for ; err == nil && time.Since(begun) < 30*time.Second; made++ {
			_, err = b.Admin.Backups().CreateBackup(ctx, &hizov1.CreateBackupRequest{})
		}
		return err
	})
	if err != nil {
		return err
	}
	took := time.Since(begun)
	without, err := callDuring(ctx, pause, b.reveal, func() error { time.Sleep(took); return nil })
	b.add(figure{name: "a backup takes", unit: "s", value: took.Seconds() / float64(made)})
	b.add(figure{
		name: "reads during a backup: p99.9", unit: "ms", value: harness.Quantile(during, 0.999), compared: true,
	})
	b.add(figure{name: "reads without a backup: p99.9", unit: "ms", value: harness.Quantile(without, 0.999)})
	b.add(figure{name: "slowest read during a backup", unit: "ms", value: slices.Max(during)})
	b.add(figure{
		name: "the same, against the slowest without one", unit: "×", value: slices.Max(during) / slices.Max(without),
		most: 2,
	})
	return err
}

// catchUp measures how a node catches up from a snapshot while the Raft log grows by 1 MB per
// second.
func (b *bench) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	away := b.Nodes[leader.Number%len(b.Nodes)]
	installations := func() int { return bytes.Count(away.LogText(), []byte("state restored from a snapshot")) }
	snapshots := func() int { return bytes.Count(leader.LogText(), []byte("snapshot complete up to")) }
	ballast := func(ctx context.Context, _ int) error { return b.GrowLog(ctx, 500_000) }
	err = away.Stop(syscall.SIGKILL)
	for want := snapshots() + 2; snapshots() < want && err == nil; {
		err = ballast(ctx, 0)
	}
	received, err1 := away.BytesReceived()
	installed, taken, begun := installations(), snapshots(), time.Now()
	if err := errors.Join(err, err1, away.Start()); err != nil {
		return err
	}
	if _, err := callDuring(ctx, 500*time.Millisecond, ballast, func() error {
		return b.AwaitHealthy(ctx)
	}); err != nil {
		return err
	}
	if installations() == installed {
		return errors.New("the node has not needed a snapshot")
	}
	receivedAfter, err1 := away.BytesReceived()
	written, err2 := away.Proc("io", "wchar")
	b.add(figure{name: "return of a node: installations", value: float64(installations() - installed), most: 1})
	b.add(figure{name: "return of a node: bytes sent to it", unit: "MB", value: float64(receivedAfter-received) / 1e6})
	b.add(figure{name: "return of a node: bytes that it wrote", unit: "MB", value: float64(written) / 1e6})
	b.add(figure{name: "return of a node: until unsealed", unit: "s", value: time.Since(begun).Seconds()})
	b.add(figure{
		name: "return of a node: snapshots of the leader meanwhile", value: float64(snapshots() - taken), least: 1,
	})
	return errors.Join(err1, err2)
}

// policies restarts the cluster, writes each of 500 policies twice, and measures the leader's
// memory.
func (b *bench) policies(ctx context.Context) error {
	if _, err := b.Restart(ctx); err != nil {
		return err
	}
	size, err := b.putPolicies(ctx, 1000, 500)
	b.add(figure{name: "memory of the leader after 1,000 policy puts", unit: "MB", value: size})
	return err
}

// leak compares the leader's memory after 10 and after 10,000 policy puts. It writes secrets first
// to fill the database's fixed-size buffers, which would otherwise look like a leak.
func (b *bench) leak(ctx context.Context) error {
	if _, err := b.Restart(ctx); err != nil {
		return err
	}
	if err := harness.Repeat(ctx, 10_000, 4, b.put); err != nil {
		return err
	}
	few, err1 := b.putPolicies(ctx, 10, 50)
	many, err2 := b.putPolicies(ctx, 9990, 50)
	b.add(figure{
		name: "memory that 10,000 policy puts take more than 10", unit: "MB", value: many - few, least: 1, most: 20,
	})
	return errors.Join(err1, err2)
}

// putPolicies spreads n puts over the given number of policy names, and returns the leader's memory
// in MB.
func (b *bench) putPolicies(ctx context.Context, n, names int) (float64, error) {
	if err := harness.Repeat(ctx, n, 1, func(ctx context.Context, i int) error {
		text := fmt.Sprintf(`permit (principal == Hizo::Workload::"ml/w%d", action == Hizo::Action::"inject", resource in Hizo::Vault::"ml");`, i)
		_, err := b.Admin.Policies().PutPolicy(ctx,
			&hizov1.PutPolicyRequest{Name: fmt.Sprint("p", i%names), Text: text})
		return err
	}); err != nil {
		return 0, err
	}
	leader, err := b.AwaitLeader(ctx)
	if err != nil {
		return 0, err
	}
	return testbed.MemoryMB(leader.PID(), "RssAnon")
}
