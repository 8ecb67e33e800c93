package starts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// maxVaultsRatio is the maximum allowed ratio of a call's cost in a cluster with many vaults to its
// cost in a cluster with one vault.
const maxVaultsRatio = 1.1

// teamCluster holds the job and the client of the team that owns the vault "bench" in one cluster.
// The benchmark measures that team's calls.
type teamCluster struct {
	job  target
	lead *client.Client // the team's SecurityEngineer
}

// RunVaults compares the cost of a team's job starts and secret listings in two clusters: one with
// a single vault, and one with many. The measurements alternate between the clusters, so that
// changes in the machine's speed affect both equally.
func RunVaults(ctx context.Context, args []string) (err error) {
	cfg := testbed.Config{Nodes: 3, HSM: "software", Loopback: true}
	flags := harness.NewFlags("vaults", &cfg)
	vaults := flags.Int("vaults", 1000, "number of vaults in the large cluster")
	rounds := flags.Int("rounds", 31, "number of rounds")
	_ = flags.Parse(args)
	b := &bench{}
	if b.issuer, err = newIssuer(); err != nil {
		return err
	}
	var clusters [2]teamCluster
	for i, n := range []int{1, *vaults} {
		own := cfg
		own.Dir = filepath.Join(cfg.Dir, fmt.Sprint("hizo", i))
		c, err := testbed.Launch(ctx, own)
		if err != nil {
			return err
		}
		defer c.Close()
		if clusters[i], err = b.fillTeams(ctx, c, n); err != nil {
			return err
		}
		defer clusters[i].lead.Close()
	}
	fmt.Printf("| call | 1 vault | %d vaults | ratio | limit |\n|---|--:|--:|--:|--:|\n", *vaults)
	return errors.Join(
		compareVaults(ctx, "job start", clusters, *rounds, 100, func(ctx context.Context, c *teamCluster, i int) error {
			return c.job.start(ctx, i, nil, nil)
		}),
		compareVaults(ctx, "secret list", clusters, *rounds, 300, func(ctx context.Context, c *teamCluster, _ int) error {
			list, err := c.lead.Secrets().List(ctx, &hizov1.ListSecretsRequest{Vault: "bench"})
			if n := len(list.GetItems()); err == nil && n != maxValues {
				return fmt.Errorf("listed %d secrets instead of %d", n, maxValues)
			}
			return err
		}))
}

// fillTeams creates n delegated vaults. Each has secrets, a SecurityEngineer, a workload, a binding
// and a pipeline.
func (b *bench) fillTeams(ctx context.Context, c *testbed.Cluster, n int) (team teamCluster, err error) {
	const password = "the password of the team's lead"
	if err := b.fillHizo(ctx, c); err != nil {
		return team, err
	}
	err = harness.Repeat(ctx, n, 16, func(ctx context.Context, i int) (err error) {
		step := func(_ any, failure error) { err = cmp.Or(err, failure) }
		vault, user := "bench", &hizov1.CreateUserRequest{Name: "bench", Password: []byte(password)}
		if i > 0 {
			vault = fmt.Sprintf("%c-team%d", 'a'+i%4, i) // on both sides of "bench"
			user = &hizov1.CreateUserRequest{Name: vault}
			step(c.Admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: vault}))
			step(nil, putValues(ctx, c.Admin, vault, usualValues))
		}
		step(c.Admin.Vaults().Delegate(ctx, &hizov1.DelegateRequest{Name: vault}))
		step(c.Admin.Identities().CreateUser(ctx, user))
		step(c.Admin.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: vault, Vault: vault}))
		return cmp.Or(err, createWorkload(ctx, c.Admin, vault, vault+"/job", usualValues))
	})
	if err != nil {
		return team, err
	}
	leader, err := (&system{hizo: c}).state(ctx)
	if err != nil {
		return team, err
	}
	team.job = target{System: hizoNow, Addrs: []string{leader.addr}, CA: c.CA, Vault: "bench", Values: usualValues}
	if team.job.Credentials, err = b.issuer.tokens("job"); err != nil {
		return team, err
	}
	login, err := c.Admin.Auth().Login(ctx, &hizov1.LoginRequest{User: "bench", Password: []byte(password)})
	if err == nil {
		team.lead, err = c.Client(login.GetToken())
	}
	return team, err
}

// compareVaults prints the median time per call in each cluster, with 8 concurrent callers. It also
// prints the median of the per-round ratios between the clusters, and fails if that median exceeds
// maxVaultsRatio.
func compareVaults(
	ctx context.Context, what string, clusters [2]teamCluster, rounds, calls int,
	call func(ctx context.Context, c *teamCluster, i int) error,
) error {
	var times [2][]time.Duration
	var ratios []float64
	for round := range rounds {
		for turn := range 2 {
			n, began := (round+turn)%2, time.Now()
			err := harness.Repeat(ctx, calls, 8, func(ctx context.Context, i int) error { return call(ctx, &clusters[n], i) })
			if err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
			times[n] = append(times[n], time.Since(began)/time.Duration(calls))
		}
		ratios = append(ratios, float64(times[1][round])/float64(times[0][round]))
	}
	ratio := harness.Quantile(ratios, 0.5)
	fmt.Printf("| %s | %d µs | %d µs | %.2f | %.2f |\n", what, harness.Quantile(times[0], 0.5).Microseconds(),
		harness.Quantile(times[1], 0.5).Microseconds(), ratio, maxVaultsRatio)
	if ratio > maxVaultsRatio {
		return fmt.Errorf("%s costs %.2f times as much with many vaults", what, ratio)
	}
	return nil
}
