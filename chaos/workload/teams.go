package workload

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/check"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
)

// The run has two teams, each with a delegated vault. givingTeam shares a secret with the job of
// receivingTeam.
const (
	givingTeam    = "nlp"
	receivingTeam = "vision"
	sharedSecret  = givingTeam + "/k"
	receivingJob  = receivingTeam + "/job"
)

// setupTeams creates both teams, and logs their SecurityEngineers in. A policy permits the job to
// inject all secrets of the other team, so only the share decides.
func (w *Workload) setupTeams(ctx context.Context, c *client.Client) (err error) {
	step := func(_ any, failure error) { err = cmp.Or(err, failure) }
	w.leads = map[string]string{}
	for _, vault := range []string{givingTeam, receivingTeam} {
		step(c.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: vault}))
		step(c.Vaults().Delegate(ctx, &hizov1.DelegateRequest{Name: vault}))
		step(c.Identities().CreateUser(ctx, &hizov1.CreateUserRequest{Name: vault, Password: []byte(password)}))
		step(c.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: vault, Vault: vault}))
		login, failure := c.Auth().Login(ctx, &hizov1.LoginRequest{User: vault, Password: []byte(password), TtlSeconds: day})
		step(login, failure)
		w.leads[vault] = login.GetToken()
	}
	step(c.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: receivingJob}))
	step(c.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: receivingTeam,
		Text: `permit (principal in Hizo::Vault::"` + receivingTeam + `", action == Hizo::Action::"inject",
			resource in Hizo::Vault::"` + givingTeam + `");`,
	}))
	return cmp.Or(err, w.putOnce(ctx, c, givingTeam))
}

// shares repeatedly adds and removes a share, while the jobs of the receiving team keep using it.
func (w *Workload) shares(ctx context.Context, rng *rand.Rand) {
	lead := w.connect(w.leads[givingTeam])
	defer lead.Close()
	var jobs sync.WaitGroup
	defer jobs.Wait()
	for range 2 {
		jobs.Go(func() { w.useShare(ctx) })
	}
	request := &hizov1.ShareRequest{Resource: sharedSecret, With: receivingTeam}
	for n := 0; ctx.Err() == nil; n++ {
		id := fmt.Sprint("share#", n)
		w.insist(ctx, history.Share, id, func(ctx context.Context) error {
			_, err := lead.Vaults().AddShare(ctx, request)
			return err
		})
		testbed.Sleep(ctx, time.Duration(100+rng.IntN(400))*time.Millisecond)
		w.insist(ctx, history.Unshare, id, func(ctx context.Context) error {
			_, err := lead.Vaults().RemoveShare(ctx, request)
			return err
		})
		testbed.Sleep(ctx, 200*time.Millisecond)
	}
}

// useShare injects the shared secret in a loop, as the job of the receiving team.
func (w *Workload) useShare(ctx context.Context) {
	lead := w.connect(w.leads[receivingTeam])
	defer lead.Close()
	for testbed.Sleep(ctx, 30*time.Millisecond) {
		c, err := w.login(ctx, lead, check.ShareUser, receivingJob)
		if err != nil {
			continue
		}
		for n := 0; n < 100 && testbed.Sleep(ctx, 20*time.Millisecond); n++ {
			w.injectSecret(ctx, c, history.Event{
				Client: check.ShareUser, Principal: "workload/" + receivingJob, Kind: history.Inject, Key: sharedSecret,
			})
		}
		_ = c.Close()
	}
}
