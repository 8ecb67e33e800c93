package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	slowKbit     = 256
	largestValue = 512<<10 - len("f") // the size limit of a version, less the name of its one field
)

// slowFaults returns the faults that make the nodes or the network slow.
func slowFaults() []Fault {
	return []Fault{
		alone(Fault{Name: "slow-cpu", Long: true, Symptoms: noSymptoms("all nodes keep up with each other")}, slowCPU),
		alone(Fault{Name: "slow-link", Long: true, Symptoms: noSymptoms("only a client is slow")}, slowLink),
		// The leader's status polls to the follower are queued behind log entries and may time out,
		// so the follower may be reported as unreachable.
		alone(Fault{Name: "slow-follower", Symptoms: lists(hizov1.NodeLagging, hizov1.NodeUnreachable)}, slowFollower),
	}
}

// slowCPU throttles all nodes to 5 ms of CPU time in every 100 ms. It pauses the regular client
// workload, which would far exceed what the throttled nodes can serve.
func slowCPU(ctx context.Context, s *Env, _ *testbed.Node) error {
	term, resume := s.term(ctx), s.C.PauseClients()
	stop := testbed.Throttle(s.C.Nodes, 5*time.Millisecond, s.Rand.IntN(2) == 0)
	idle := testbed.MeasureIdle()
	err := s.loginAndPutLargest(ctx, nil)
	if err != nil && idle() < 0.1 { // other processes have taken most of the 5 ms
		s.Log("%v", err)
		s.CountSideEffect(1, "failures on a machine without idle time")
		err = nil
	}
	blame := s.impatientCalls(ctx)
	stop()
	resume()
	if s.term(ctx) != term {
		s.CountSideEffect(1, "changes of leader")
		return err
	}
	return errors.Join(err, blame)
}

// impatientCalls makes calls with increasing timeouts, so that they time out at different stages.
// It returns the first error that wrongly claims that there is no leader, although the responding
// node named one.
func (s *Env) impatientCalls(ctx context.Context) error {
	for timeout := 100 * time.Millisecond; timeout < 2*time.Second; timeout *= 2 {
		c, err := client.New(client.Config{
			Addrs: []string{s.any().ClientAddr()}, CA: s.C.CA, Token: client.Token(s.C.Token()), Timeout: timeout,
		})
		if err != nil {
			return err
		}
		_, err = c.Auth().WhoAmI(ctx, &hizov1.WhoAmIRequest{})
		_ = c.Close()
		if e, ok := errors.AsType[*client.Error](err); ok {
			if e.Reason == hizov1.ReasonNotLeader && e.Metadata[hizov1.InfoLeaderAddr] != "" {
				return fmt.Errorf("the leader is only slow, but a call failed with: %w", err)
			}
			s.CountSideEffect(1, "impatient calls that failed with "+e.Reason)
		}
	}
	return nil
}

// slowLink runs a client behind a slow link.
func slowLink(ctx context.Context, s *Env, _ *testbed.Node) error {
	prefix, remove, err := testbed.NewSlowClient(slowKbit)
	if err == nil {
		err = s.loginAndPutLargest(ctx, prefix)
	}
	return errors.Join(err, remove())
}

// loginAndPutLargest runs `hizo login` and the largest `hizo secret put`, with their default
// timeouts. See testbed.CLI for the prefix.
func (s *Env) loginAndPutLargest(ctx context.Context, prefix []string) error {
	cli, err := s.C.NewCLI("")
	if err != nil {
		return err
	}
	cli.Prefix = prefix
	if err := os.WriteFile(filepath.Join(cli.Dir, "large"), make([]byte, largestValue), 0o600); err != nil {
		return err
	}
	for _, args := range [][]string{
		{"login", "--user", engineer, "--password-stdin"}, {"secret", "put", vault + "/large", "f=@large"},
	} {
		began := time.Now()
		if _, err := cli.Run(ctx, s.C.Password, args...); err != nil {
			return fmt.Errorf("a slow command failed: %w", err)
		}
		s.Log("hizo %s took %v", args[0], time.Since(began).Round(time.Millisecond))
		if time.Since(began) > time.Second {
			s.CountEffect(1, "commands that took over a second")
		}
	}
	return nil
}

// slowFollower limits the bandwidth to one follower, and then writes more data than the follower
// can receive in 30 s. The other nodes must not wait for that follower.
func slowFollower(ctx context.Context, s *Env, leader *testbed.Node) (err error) {
	n := s.follower(ctx)
	lift, err := testbed.LimitBandwidth(n, slowKbit)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lift()) }()
	for range 2 {
		if err := s.C.GrowLog(ctx, largestValue); err != nil {
			return fmt.Errorf("the largest put: %w", err)
		}
	}
	s.CountEffect(1, "followers left behind")
	s.affect(n)
	s.checkSymptoms(ctx)
	return s.checkService(ctx, leader)
}
