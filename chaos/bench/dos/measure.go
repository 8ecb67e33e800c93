package dos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	callers = 64 // concurrent calls of the authenticated client
	// window is the duration of one measurement. Each round measures the client twice: while a
	// dummy server is attacked, and while the nodes are attacked. The window is short, so that
	// background load affects both measurements equally.
	window = 500 * time.Millisecond
)

// measureAttack measures one attack and prints its line of the table.
func measureAttack(ctx context.Context, c *testbed.Cluster, r role, rounds int) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute+time.Duration(rounds)*2*window)
	defer cancel()
	if _, err := c.Restart(ctx); err != nil { // restart, so that the nodes forget earlier attackers
		return err
	}
	var failures []error
	var attackers [2]*process // [0] attacks the dummy server, [1] the nodes
	for i, port := range []int{dummyPort, testbed.ClientPort} {
		r.Port = port
		p, err := start(r)
		if err != nil {
			return err
		}
		defer p.end()
		p.during(func() {})
		attackers[i] = p
	}
	var usual, kept []float64
	var times [2][]time.Duration
	for range rounds {
		var rates [2]float64
		for i, p := range attackers {
			p.during(func() {
				begun := time.Now()
				took, err := reveal(ctx, c)
				rates[i] = float64(len(took)) / time.Since(begun).Seconds()
				times[i], failures = append(times[i], took...), append(failures, err)
			})
		}
		usual, kept = append(usual, rates[0]), append(kept, rates[1]/rates[0])
	}
	var login, unsealing time.Duration
	attackers[1].during(func() {
		for range 3 {
			begun := time.Now()
			failures = append(failures, logIn(ctx, c))
			login = max(login, time.Since(begun))
		}
		begun := time.Now()
		failures = append(failures, sealAndUnseal(ctx, c))
		unsealing = time.Since(begun)
	})
	var shares [2]float64
	for i, p := range attackers {
		share, err := p.finish()
		shares[i], failures = share, append(failures, err)
	}
	var memory int64
	for _, n := range c.Nodes {
		kib, err := n.Proc("status", "VmHWM")
		memory, failures = max(memory, kib<<10), append(failures, err)
	}
	median := harness.Quantile(kept, 0.5)
	slower := float64(harness.Quantile(times[1], 0.99)) / float64(harness.Quantile(times[0], 0.99))
	fmt.Printf("| %s | %s | %.0f | %.0f %% | %.0f %% | %.1f× | %.0f %%, %.0f %% | %.1f s | %.1f s | %d MiB |\n",
		r.Origin, r.Attack,
		harness.Quantile(usual, 0.5), 100*median, 100*slices.Min(kept), slower, 100*shares[0], 100*shares[1],
		login.Seconds(), unsealing.Seconds(), memory>>20)
	if median < minThroughput || slower >= maxSlowdown || memory > maxMemory {
		failures = append(failures, fmt.Errorf("the limits are %.0f %%, %d× and %d MiB", 100*minThroughput, maxSlowdown,
			maxMemory>>20))
	}
	return errors.Join(failures...)
}

// reveal sends Reveal requests continuously from several goroutines for one measurement window. It
// returns the latency of each request.
func reveal(ctx context.Context, c *testbed.Cluster) ([]time.Duration, error) {
	var wg sync.WaitGroup
	var took [callers][]time.Duration
	var errs [callers]error
	end := time.Now().Add(window)
	for i := range callers {
		wg.Go(func() {
			for begun := time.Now(); begun.Before(end) && errs[i] == nil; begun = time.Now() {
				_, errs[i] = c.Admin.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "db"})
				took[i] = append(took[i], time.Since(begun))
			}
		})
	}
	wg.Wait()
	return slices.Concat(took[:]...), cmp.Or(errs[:]...)
}

// logIn logs in to the account whose password the attacker is guessing. It connects from a new IP
// address.
func logIn(ctx context.Context, c *testbed.Cluster) error {
	newcomer, err := c.NewExternalClient()
	if err != nil {
		return err
	}
	defer newcomer.Close()
	if _, err := newcomer.Auth().Login(ctx,
		&hizov1.LoginRequest{User: "admin", Password: []byte(c.Password)}); err != nil {
		return fmt.Errorf("login from another network: %w", err)
	}
	return nil
}

// sealAndUnseal seals the cluster and unseals it with the key holders' shares, each sent from a new
// address.
func sealAndUnseal(ctx context.Context, c *testbed.Cluster) error {
	if _, err := c.Admin.Cluster().Seal(ctx, &hizov1.SealRequest{}); err != nil {
		return err
	}
	if err := testbed.Await(ctx, "all nodes are sealed", func(ctx context.Context) error {
		for _, n := range c.Nodes {
			if st, err := c.Status(ctx, n); !st.GetSealed() {
				return cmp.Or(err, errors.New(n.Name+" is not"))
			}
		}
		return nil
	}); err != nil {
		return err
	}
	for _, share := range c.Shares[:testbed.Threshold] {
		keyHolder, err := c.NewExternalClient()
		if err != nil {
			return err
		}
		defer keyHolder.Close()
		node, err := keyHolder.Node(c.Nodes[0].ClientAddr())
		if err != nil {
			return err
		}
		defer node.Close()
		if _, err := node.Cluster().Unseal(ctx, &hizov1.UnsealRequest{Share: share}); err != nil {
			return fmt.Errorf("unseal: %w", err)
		}
	}
	return c.AwaitHealthy(ctx)
}

// growth measures how much the audit log grows during an attack of duration d, with no other
// clients active. It measures a text export of the log, which is larger than the stored log.
func growth(ctx context.Context, c *testbed.Cluster, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d+2*time.Minute)
	defer cancel()
	if _, err := c.Restart(ctx); err != nil { // restart, so that the nodes forget earlier attackers
		return err
	}
	from, err := signAuditLog(ctx, c)
	if err != nil {
		return err
	}
	for _, origin := range origins {
		// Run the false-logins attack on its own as well, because it then produces more kinds of
		// audit records. When all attacks run together, the handshake flood crowds out most login
		// attempts.
		for _, attack := range []string{"false-logins", allAttacks} {
			part, cancel := context.WithTimeout(ctx, d/4)
			role{Origin: origin, Attack: attack, Port: testbed.ClientPort}.attacker().Run(part)
			cancel()
		}
	}
	to, err := signAuditLog(ctx, c)
	if err != nil {
		return err
	}
	size, err := testbed.Export(ctx, c.Admin, from, io.Discard)
	if err != nil {
		return err
	}
	daily := float64(size) * 24 / d.Hours()
	fmt.Printf("\nIn %v the audit log grew by %d records, or %d bytes in an export. That is %.1f MB a day.\n", d,
		to-from, size, daily/1e6)
	if daily >= maxGrowth {
		return fmt.Errorf("the limit is %.0f MB a day", maxGrowth/1e6)
	}
	return nil
}

// signAuditLog forces a signed audit checkpoint by creating a backup. It returns the number of
// records that the checkpoint covers.
func signAuditLog(ctx context.Context, c *testbed.Cluster) (uint64, error) {
	if _, err := c.Admin.Backups().CreateBackup(ctx, &hizov1.CreateBackupRequest{}); err != nil {
		return 0, err
	}
	checkpoint, err := c.Admin.Audit().LatestCheckpoint(ctx, &hizov1.CheckpointRequest{})
	return checkpoint.GetSize(), err
}
