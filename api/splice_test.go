package api_test

import (
	"testing"
	"time"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/transport/limit"
)

// A follower proxies its clients to the leader. Limits, audit records and policies still see each
// client's own address.
func TestClientsOfAFollowerKeepTheirAddress(t *testing.T) {
	t.Parallel()
	wide := limit.Rate{Every: 1, Burst: 1 << 20}
	c := apitest.Start(t, apitest.Options{StableLeader: true, Splice: true, Limits: api.Limits{Rates: ratelimit.Config{
		Anonymous: limit.LimiterConfig{
			Address: limit.Rate{Every: time.Hour, Burst: 20}, Pair: wide, Account: wide, Total: wide,
		},
	}}})
	ctx := t.Context()
	c.Vault("ml")
	c.Put("ml", "db", "f", "x")
	if _, err := c.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "office",
		Text: `forbid(principal, action == Hizo::Action::"reveal", resource) unless { context has addr && context.addr == ip("127.0.0.9") };`,
	}); err != nil {
		t.Fatal(err)
	}
	_, others := followers(c)
	follower := others[0].ID

	attacker, guess := hizov1.NewAuthServiceClient(dial(t, c, follower, fromAddr("127.0.0.8"))),
		auth.NewToken(auth.SecretID).Reveal()
	rejected := false
	for range 30 {
		_, err := attacker.LoginWorkload(client.WithRequestID(ctx, client.NewRequestID()), &hizov1.LoginWorkloadRequest{
			Workload: "ml/train", SecretId: guess, ClientKey: apitest.ClientKey(),
		})
		rejected = rejected || reasonOf(err) == hizov1.ReasonRateLimited
	}
	if !rejected {
		t.Error("nothing limits the attacker")
	}
	for ip, want := range map[string]string{"127.0.0.9": "", "127.0.0.10": hizov1.ReasonPermissionDenied} {
		conn := dial(t, c, follower, fromAddr(ip))
		login, err := hizov1.NewAuthServiceClient(conn).Login(client.WithRequestID(ctx, client.NewRequestID()),
			&hizov1.LoginRequest{User: "alice", Password: []byte(apitest.Password)})
		if err != nil {
			t.Fatalf("the attacker's attempts count against %s: %v", ip, err)
		}
		_, err = hizov1.NewSecretServiceClient(conn).Reveal(bearer(ctx, login.GetToken()),
			&hizov1.RevealRequest{Vault: "ml", Path: "db"})
		if got := reasonOf(err); got != want {
			t.Errorf("a policy that permits 127.0.0.9 returns %s with %q, want %q", ip, got, want)
		}
		found, err := c.Engineer.Audit().Search(ctx, &hizov1.SearchRequest{Principal: "user/alice", Action: "reveal"})
		if err != nil || len(found.GetRecords()) == 0 || found.GetRecords()[0].GetClientAddress() != ip {
			t.Errorf("the record of %s: %v, %v", ip, found, err)
		}
	}
}
