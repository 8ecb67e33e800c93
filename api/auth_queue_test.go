package api_test

import (
	"sync"
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/transport/limit"
)

// Queued logins succeed, even though the last one waits longer than the client's timeout.
func TestLoginsWaitForTheirTurn(t *testing.T) {
	t.Parallel()
	c := apitest.StartAny(t, apitest.Options{
		Limits: api.Limits{Rates: ratelimit.Config{
			Logins: limit.Rate{Every: 500 * time.Millisecond, Burst: 4},
		}},
	})
	c.Vault("ml")
	if _, err := c.Engineer.Identities().CreateWorkload(t.Context(),
		&hizov1.CreateWorkloadRequest{Name: "ml/train"}); err != nil {
		t.Fatal(err)
	}
	cl, err := client.New(client.Config{Addrs: c.Addrs(), CA: c.CA, Timeout: 3 * time.Second, QueueTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	var jobs sync.WaitGroup
	defer jobs.Wait()
	for range 13 {
		id, err := c.Engineer.Identities().CreateSecretID(t.Context(), &hizov1.CreateSecretIDRequest{Workload: "ml/train"})
		if err != nil {
			t.Fatal(err)
		}
		jobs.Go(func() {
			req := &hizov1.LoginWorkloadRequest{
				Workload: "ml/train", SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey(),
			}
			if _, err := cl.Auth().LoginWorkload(t.Context(), req); err != nil {
				t.Error(err)
			}
		})
	}
}
