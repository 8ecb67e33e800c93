package api_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
)

// A call to a follower during a failover succeeds without a retry. The follower holds the call
// until a new leader is elected, even if it has not yet noticed that the old leader is dead.
func TestFollowersHoldCallsDuringAnElection(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Limits: api.Limits{Wait: 20 * time.Second}})
	leader, others := followers(c)
	gone := c.Addr(leader.ID)
	c.Kill(leader)
	var wg sync.WaitGroup
	for _, n := range others {
		wg.Go(func() {
			users := hizov1.NewAuthServiceClient(dial(t, c, n.ID))
			ctx := metadata.AppendToOutgoingContext(bearer(t.Context(), c.Engineer.Token), hizov1.MetaLeaderGone, gone)
			_, err := users.WhoAmI(ctx, &hizov1.WhoAmIRequest{})
			if err == nil {
				return // this node has become the leader
			}
			info := infoOf(err)
			if reasonOf(err) != hizov1.ReasonNotLeader || info[hizov1.InfoLeaderAddr] == "" ||
				info[hizov1.InfoLeaderAddr] == gone {
				t.Errorf("%s answered %v, %v", n.ID, err, info)
			}
		})
	}
	wg.Wait()
}

// Both the number of calls that wait for a leader and their waiting time are limited.
func TestHeldCallsAreBounded(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{StableLeader: true, Limits: api.Limits{Wait: 50 * time.Millisecond, Waits: 1}})
	leader, others := followers(c)
	users := hizov1.NewAuthServiceClient(dial(t, c, others[0].ID))
	// The client wrongly reports that the leader is unreachable. The response must still name that
	// leader.
	ctx := metadata.AppendToOutgoingContext(bearer(t.Context(), c.Engineer.Token), hizov1.MetaLeaderGone,
		c.Addr(leader.ID))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if _, err := users.WhoAmI(ctx, &hizov1.WhoAmIRequest{}); reasonOf(err) != hizov1.ReasonNotLeader {
				t.Errorf("got %v", err)
			}
		})
	}
	wg.Wait()
}

// young is a newly elected leader that may not yet have applied all committed entries.
type young struct {
	api.Node
	is *atomic.Bool
}

func (y *young) TermBegun() bool { return !y.is.Load() && y.Node.TermBegun() }

// A newly elected leader may not yet have applied the log entry for a token that was issued just
// before the failover. It must not reject that token as invalid. Instead it reports that it is not
// the leader yet, and calls wait until it has caught up.
func TestTokensAreJudgedByWholeStatesOnly(t *testing.T) {
	t.Parallel()
	var is atomic.Bool
	opts := apitest.Options{Wrap: func(_ string, n api.Node) api.Node {
		return &young{n, &is}
	}, Limits: api.Limits{Wait: 50 * time.Millisecond}}
	opts.Nodes, opts.Development = 1, true
	c := apitest.Start(t, opts)
	users := hizov1.NewAuthServiceClient(dial(t, c, c.Nodes[0].ID))
	unknown := auth.NewToken(auth.AccessToken).Reveal()
	is.Store(true)
	if _, err := users.WhoAmI(bearer(t.Context(), unknown),
		&hizov1.WhoAmIRequest{}); reasonOf(err) != hizov1.ReasonNotLeader {
		t.Errorf("before the term has begun: %v", err)
	}
	if healthy(t, c, c.Nodes[0].ID, hizov1.HealthLeader) {
		t.Error("it is called the leader before its term has begun")
	}
	is.Store(false)
	if _, err := users.WhoAmI(bearer(t.Context(), unknown),
		&hizov1.WhoAmIRequest{}); reasonOf(err) != hizov1.ReasonUnauthenticated {
		t.Errorf("afterwards: %v", err)
	}
}

// sleeper is a deposed leader that still believes it is the leader, as after being suspended during
// an election.
type sleeper struct {
	api.Node
	is *atomic.Bool
}

func (s *sleeper) IsLeader() bool  { return s.is.Load() || s.Node.IsLeader() }
func (s *sleeper) TermBegun() bool { return s.is.Load() || s.Node.TermBegun() }

// A deposed leader must not reject a token that it does not know, because the new leader may have
// issued it.
func TestSleepingLeaderRejectsNoClient(t *testing.T) {
	t.Parallel()
	sleeps := map[string]*atomic.Bool{"n1": {}, "n2": {}, "n3": {}}
	c := apitest.Start(t, apitest.Options{
		StableLeader: true,
		Wrap:         func(id string, n api.Node) api.Node { return &sleeper{n, sleeps[id]} },
	})
	leader, others := followers(c)
	sleeps[others[0].ID].Store(true)
	ctx := bearer(t.Context(), auth.NewToken(auth.AccessToken).Reveal())
	for node, want := range map[string]string{
		others[0].ID: hizov1.ReasonNotLeader, leader.ID: hizov1.ReasonUnauthenticated,
	} {
		if _, err := hizov1.NewAuthServiceClient(dial(t, c, node)).WhoAmI(ctx,
			&hizov1.WhoAmIRequest{}); reasonOf(err) != want {
			t.Errorf("an unknown token at %s, while %s leads: %v, want %s", node, leader.ID, err, want)
		}
	}
	known := bearer(t.Context(), c.Engineer.Token)
	consumers := hizov1.NewWatchServiceClient(dial(t, c, others[0].ID))
	if _, err := consumers.AckConsumer(known,
		&hizov1.AckConsumerRequest{Id: "new"}); reasonOf(err) != hizov1.ReasonNotLeader {
		t.Errorf("a consumer that it does not know: %v", err)
	}
}

// Load balancers and clients can find the leader through the health service.
func TestHealthTellsTheLeader(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	for range 2 {
		c.Await("one leader by the health service", func() bool {
			leading := 0
			for _, n := range c.Nodes {
				if says := healthy(t, c, n.ID, hizov1.HealthLeader); says != n.IsLeader() {
					return false
				} else if says {
					leading++
				}
			}
			return leading == 1
		})
		if err := c.Leader().TransferLeadership(t.Context(), ""); err != nil {
			t.Log(err)
		}
	}
}

// A call that needs no leader does not wait for one, and no call waits for a leader beyond its
// deadline.
func TestWaitingIsNoLongerThanItHelps(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{Limits: api.Limits{Wait: time.Hour}})
	leader, others := followers(c)
	c.Kill(leader)
	c.Kill(others[0])
	c.Await("no leader", func() bool { _, known := others[1].Leader(); return !known })
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	one, err := client.New(client.Config{Addrs: []string{c.Addr(others[1].ID)}, CA: c.CA})
	if err != nil {
		t.Fatal(err)
	}
	defer one.Close()
	if _, err := one.Cluster().Status(ctx, &hizov1.StatusRequest{}); err != nil {
		t.Error(err)
	}
	// A call that needs a leader gets a no-leader error before its deadline, however short the
	// deadline is. If the call timed out instead, the client would have to treat the outcome as
	// unknown, although nothing was proposed.
	users := hizov1.NewAuthServiceClient(dial(t, c, others[1].ID))
	c.Await("a response in time", func() bool {
		short, cancel := context.WithTimeout(bearer(t.Context(), c.Engineer.Token), time.Second)
		defer cancel()
		_, err := users.Logout(short, &hizov1.LogoutRequest{})
		return reasonOf(err) == hizov1.ReasonNotLeader
	})
}

func healthy(t *testing.T, c *apitest.Cluster, id, service string) bool {
	r, err := grpc_health_v1.NewHealthClient(dial(t, c, id)).Check(t.Context(),
		&grpc_health_v1.HealthCheckRequest{Service: service})
	return err == nil && r.GetStatus() == grpc_health_v1.HealthCheckResponse_SERVING
}
