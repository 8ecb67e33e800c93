package regions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	connectGRPC = 3   // round trips to connect: TCP, TLS and HTTP/2 settings
	connectHTTP = 2   // a job start does not wait for HTTP/2 settings
	limit       = 1.5 // maximum ratio of the measured latency to the time of the required round trips
)

// sample runs an operation once, and returns its latency.
type sample func() (time.Duration, error)

// median returns the median of at least b.samples samples, taken over at least one second.
func (b *bench) median(one sample) (time.Duration, error) {
	var all []time.Duration
	for begun := time.Now(); len(all) < b.samples || time.Since(begun) < time.Second; {
		took, err := one()
		if err != nil {
			return 0, err
		}
		all = append(all, took)
	}
	return harness.Quantile(all, 0.5), nil
}

func (b *bench) table(ctx context.Context) error {
	fmt.Println("| from | 1 client | new connection each | `hizo secret get` | `hizo login` | `hizo run` with login | 16 clients | 64 | 64: a second | new connection, leader's address last | start of `hizo` |")
	fmt.Println("|---" + strings.Repeat("|---:", 10) + "|")
	var slow []error
	for r := range regionD + 1 {
		cells, missed, err := b.row(ctx, r)
		if err != nil {
			return fmt.Errorf("from %v: %w", r, err)
		}
		fmt.Printf("| %v | %s |\n", r, strings.Join(cells, " | "))
		slow = append(slow, missed...)
	}
	fmt.Println("\nMedians in ms. In brackets: round trips to the leader + from the leader to the nearest voter = their time, and the ratio. Commands are without the start of `hizo`.")
	return errors.Join(slow...)
}

// row measures the latencies from one region, and returns a row of the table. It also returns an
// error for each result that exceeds the limit.
func (b *bench) row(ctx context.Context, r region) (cells []string, missed []error, err error) {
	connected, err := b.client(r, b.Addrs())
	if err != nil {
		return nil, nil, err
	}
	defer connected.Close()
	if _, err := reveal(ctx, connected); err != nil {
		return nil, nil, err
	}
	start, err := b.median(b.command(ctx, r, b.Token(), "version"))
	if err != nil {
		return nil, nil, err
	}
	for _, c := range []struct {
		name string
		// connect is the number of round trips before the operation's one RPC. The RPC takes a round
		// trip from the client to the leader, and another from the leader to the nearest voter.
		connect time.Duration
		start   time.Duration
		one     sample
	}{
		{"1 client", 0, 0, func() (time.Duration, error) { return reveal(ctx, connected) }},
		{"new connection", connectGRPC, 0, b.newConnection(ctx, r, b.Addrs())},
		{"hizo secret get", connectGRPC, start, b.command(ctx, r, b.Token(), "secret", "get", "ml/db", "--field", "password")},
		{"hizo login", connectGRPC, start, b.job(ctx, r, "login", "--workload")},
		{"hizo run", connectHTTP, start, b.job(ctx, r, "run", "--login-workload", "--env", "PW=hizo://ml/db#password",
			"--", "true")},
	} {
		took, err := b.median(c.one)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", c.name, err)
		}
		took -= c.start
		trips := c.connect + 1
		needs := trips*rtt(r, regionA) + rtt(regionA, regionB)
		ratio := float64(took) / float64(needs)
		cells = append(cells, fmt.Sprintf("**%d** (%d+1 = %d, %.2f×)", took.Milliseconds(), trips,
			needs.Milliseconds(), ratio))
		if ratio < 0.8 && c.start == 0 {
			return nil, nil, fmt.Errorf("%s took %v, less than its round trips: the count or the network is wrong",
				c.name, took)
		}
		if ratio > limit {
			missed = append(missed, fmt.Errorf("%s from %v: %.2f times its round trips, and the limit is %v", c.name,
				r, ratio, limit))
		}
	}
	var rate float64
	for _, clients := range []int{16, 64} {
		var took time.Duration
		if took, rate, err = b.measureLoad(ctx, r, clients); err != nil {
			return nil, nil, fmt.Errorf("%d clients: %w", clients, err)
		}
		cells = append(cells, fmt.Sprint(took.Milliseconds()))
	}
	backwards := b.Addrs()
	slices.Reverse(backwards)
	detour, err := b.median(b.newConnection(ctx, r, backwards))
	return append(cells, fmt.Sprintf("%.0f", rate), fmt.Sprint(detour.Milliseconds()),
		fmt.Sprint(start.Milliseconds())), missed, err
}

func (b *bench) client(r region, addrs []string) (*client.Client, error) {
	return client.New(client.Config{
		Addrs: addrs, CA: b.CA, Token: client.Token(b.Token()), Dial: testbed.DialFrom(r.clientAddr()),
	})
}

func reveal(ctx context.Context, cl *client.Client) (time.Duration, error) {
	begun := time.Now()
	_, err := cl.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "db"})
	return time.Since(begun), err
}

func (b *bench) newConnection(ctx context.Context, r region, addrs []string) sample {
	return func() (time.Duration, error) {
		cl, err := b.client(r, addrs)
		if err != nil {
			return 0, err
		}
		defer cl.Close()
		return reveal(ctx, cl)
	}
}

// command returns a function that times one run of the hizo CLI from region r. The CLI runs in the
// network namespace of the region's node, or in the testbed's namespace for region D.
func (b *bench) command(ctx context.Context, r region, token string, args ...string) sample {
	return func() (time.Duration, error) {
		cli, err := b.NewCLI(token)
		if err != nil {
			return 0, err
		}
		if r != regionD {
			cli.Prefix = b.Nodes[r].NetnsPrefix()
		}
		begun := time.Now()
		_, err = cli.Run(ctx, "", args...)
		return time.Since(begun), err
	}
}

// job returns a function that times a hizo command that logs in as a workload. Each run uses a new
// workload, because logins are rate-limited per account.
func (b *bench) job(ctx context.Context, r region, command, workloadFlag string, args ...string) sample {
	return func() (time.Duration, error) {
		b.workloads++
		name := fmt.Sprint("ml/job-", b.workloads)
		if _, err := b.Admin.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: name}); err != nil {
			return 0, err
		}
		id, err := b.Admin.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: name})
		if err != nil {
			return 0, err
		}
		file := filepath.Join(b.Dir, "secret-id")
		if err := os.WriteFile(file, []byte(id.GetSecretId()), 0o600); err != nil {
			return 0, err
		}
		login := []string{command, workloadFlag, name, "--secret-id-file", file}
		return b.command(ctx, r, "", append(login, args...)...)()
	}
}

// measureLoad runs the given number of clients, each calling Reveal back to back on its own
// connection. It returns the median latency and the calls per second.
func (b *bench) measureLoad(ctx context.Context, r region, clients int) (time.Duration, float64, error) {
	each, errs := make([][]time.Duration, clients), make([]error, clients)
	var connected, done sync.WaitGroup
	connected.Add(clients)
	for i := range clients {
		done.Go(func() {
			cl, err := b.client(r, b.Addrs()[:1])
			if err == nil {
				defer cl.Close()
				_, err = reveal(ctx, cl)
			}
			connected.Done()
			connected.Wait()
			for begun := time.Now(); err == nil && (each[i] == nil || time.Since(begun) < b.load); {
				var took time.Duration
				took, err = reveal(ctx, cl)
				each[i] = append(each[i], took)
			}
			errs[i] = err
		})
	}
	connected.Wait()
	begun := time.Now()
	done.Wait()
	if err := cmp.Or(errs...); err != nil {
		return 0, 0, err
	}
	all := slices.Concat(each...)
	return harness.Quantile(all, 0.5), float64(len(all)) / time.Since(begun).Seconds(), nil
}
