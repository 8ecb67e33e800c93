package overload

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// largestValue is the size of the largest possible value: the size limit of a secret version, minus
// the length of the field name.
const largestValue = 512<<10 - len("f")

// commands lists the shell commands that must succeed even with slow CPUs or a slow network. They
// cover a password login, the README's quick start, writing and reading the largest possible
// secret, and both status commands. $V is a new vault name.
var commands = []string{
	`hizo login --user admin --password-stdin <"$HOME/password"`,
	`hizo secret import $V/app .env`,
	`hizo pipeline allow $V/app user/admin`,
	`hizo run --pipeline $V/app -- python3 train.py`,
	`hizo secret put $V/large f=@"$HOME/large"`,
	`hizo secret get $V/large --field f --out "$HOME/$V" && cmp "$HOME/$V" "$HOME/large"`,
	`hizo user create $V --password-stdin <"$HOME/password"`,
	`hizo cluster status`,
	`hizo status`,
}

// RunSlow runs common commands with their default timeouts, while the nodes have little CPU time or
// the network is slow. It fails if a command fails.
func RunSlow(ctx context.Context, args []string) (err error) {
	cfg := testbed.Config{Nodes: 3, HSM: "softhsm"}
	flags := harness.NewFlags("slow", &cfg)
	flags.StringVar(&cfg.Hizo, "hizo", "bin/hizo", "path of hizo")
	cpu := flags.Duration("cpu", 5*time.Millisecond, "how long the nodes run in every 100 ms")
	kbit := flags.Int("kbit", 256, "bandwidth of the slow link, in kbit/s")
	flags.BoolVar(&cfg.Splice, "splice", true, "make followers forward connections to the leader")
	_ = flags.Parse(args)
	if err := testbed.Isolate(); err != nil {
		return err
	}
	c, err := testbed.Launch(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	cli, err := newCLI(c)
	if err != nil {
		return err
	}
	var errs []error
	for i, how := range []string{"at the same moments", "at different moments"} {
		fmt.Printf("\nThe nodes run for %v of every 100 ms, %s:\n", *cpu, how)
		stop := testbed.Throttle(c.Nodes, *cpu, i == 0)
		errs = append(errs, runCommands(ctx, cli, fmt.Sprint("cpu", i)))
		stop()
	}
	fmt.Printf("\nThe client has a link of %d kbit/s:\n", *kbit)
	if cli.Prefix, _, err = testbed.NewSlowClient(*kbit); err != nil {
		return err
	}
	errs = append(errs, runCommands(ctx, cli, "link"))
	fmt.Printf("\nA follower has a link of %d kbit/s:\n", *kbit)
	return errors.Join(append(errs, replicateLargest(ctx, c, *kbit))...)
}

// newCLI returns a CLI whose home directory has the files that the commands need.
func newCLI(c *testbed.Cluster) (*testbed.CLI, error) {
	cli, err := c.NewCLI("")
	if err != nil {
		return nil, err
	}
	large := strings.Repeat(rand.Text(), largestValue)[:largestValue]
	return cli, errors.Join(os.WriteFile(filepath.Join(cli.Dir, "password"), []byte(c.Password), 0o600),
		os.WriteFile(filepath.Join(cli.Dir, "large"), []byte(large), 0o600))
}

func runCommands(ctx context.Context, cli *testbed.CLI, vault string) (err error) {
	for _, line := range commands {
		cmd := cli.Command(ctx, "bash", "-o", "pipefail", "-c", line)
		cmd.Dir, cmd.Env = "deploy/demo/quickstart", append(cmd.Env, "V="+vault)
		began := time.Now()
		out, failed := cmd.CombinedOutput()
		fmt.Printf("%6.1f s  %s\n", time.Since(began).Seconds(), line)
		if failed != nil {
			fmt.Printf("FAILED: %v\n%s", failed, out)
			err = errors.New("a command has failed")
		}
	}
	return err
}

// replicateLargest checks that the largest log entry reaches a follower behind a slow link.
func replicateLargest(ctx context.Context, c *testbed.Cluster, kbit int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	leader, err := c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	follower := c.Nodes[leader.Number%len(c.Nodes)]
	lift, err := testbed.LimitBandwidth(follower, kbit)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lift()) }()
	began := time.Now()
	if err := c.GrowLog(ctx, largestValue); err != nil {
		return err
	}
	want, err := c.Status(ctx, leader)
	if err != nil {
		return err
	}
	err = testbed.Await(ctx, "the follower has the entry", func(ctx context.Context) error {
		m, err := c.Member(ctx, follower)
		if err == nil && m.GetAppliedIndex() < want.GetAppliedIndex() {
			err = errors.New("it is behind")
		}
		return err
	})
	fmt.Printf("%6.1f s  replicate the largest secret\n", time.Since(began).Seconds())
	return err
}
