package fault

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/testbed"
)

// This file contains the checks for faults that must not interrupt the cluster's service.

const (
	// engineer is the SecurityEngineer who logs in during these faults. It is not the
	// administrator, because package flood guesses that user's password.
	engineer = "responder"
	vault    = "ballast" // created by testbed.Cluster.Bootstrap
	// serviceLimit is the timeout for a short sequence of calls. It leaves time for an election on
	// a busy machine.
	serviceLimit = 45 * time.Second
)

// Prepare creates the user that some faults log in as. Call it before Plan.Run.
func Prepare(ctx context.Context, c *testbed.Cluster) error {
	users := c.Admin.Identities()
	_, err := users.CreateUser(ctx, &hizov1.CreateUserRequest{Name: engineer, Password: []byte(c.Password)})
	if err == nil {
		_, err = users.GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: engineer})
	}
	return err
}

// alone completes f as a fault that never overlaps with another fault. The fault waits for the
// cluster to be healthy, and then calls `run`. It does nothing if the cluster has not recovered
// from an earlier fault. An error from `run` is reported as a violation. The context passed to
// `run` is not canceled when the chaos run stops injecting faults.
func alone(f Fault, run func(ctx context.Context, s *Env, leader *testbed.Node) error) Fault {
	f.Alone = true
	f.Set = func(ctx context.Context, s *Env) (Lift, error) {
		ctx = context.WithoutCancel(ctx)
		ready, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		if len(s.C.Destroyed()) > 0 || s.C.AwaitHealthy(ready) != nil {
			return nil, nil
		}
		if err := run(ctx, s, s.leader(ctx)); err != nil {
			s.reportViolation("%v", err)
		}
		return nil, nil
	}
	return f
}

// login logs in the `engineer` user with a password, and returns the client. The client has default
// settings and new connections, and initially knows only the given nodes. The caller must close the
// client.
func (s *Env) login(ctx context.Context, nodes ...*testbed.Node) (*client.Client, error) {
	var token string
	cfg := client.Config{CA: s.C.CA, Token: func(context.Context) (string, error) { return token, nil }}
	for _, n := range nodes {
		cfg.Addrs = append(cfg.Addrs, n.ClientAddr())
	}
	c, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	request := &hizov1.LoginRequest{User: engineer, Password: []byte(s.C.Password)}
	login, err := c.Auth().Login(ctx, request)
	// After ten password attempts, an account is limited to one attempt every ten seconds.
	for client.IsReason(err, hizov1.ReasonRateLimited) && testbed.Sleep(ctx, 10*time.Second) {
		login, err = c.Auth().Login(ctx, request)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("password login: %w", err), c.Close())
	}
	token = login.GetToken()
	return c, nil
}

// checkService logs in, writes a secret and reads it back, with a client that starts at node n.
func (s *Env) checkService(ctx context.Context, n *testbed.Node) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("no service through %s: %w", n.Name, err)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, serviceLimit)
	defer cancel()
	c, err := s.login(ctx, n)
	if err != nil {
		return err
	}
	defer c.Close()
	value := []byte(rand.Text())
	if err := testbed.Put(ctx, c, vault, "service", "f", value); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	got, err := c.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: "service"})
	if err == nil && !bytes.Equal(got.GetFields()["f"], value) {
		return errors.New("a reveal returned another value than the last put")
	}
	return err
}

// term returns the highest Raft term that a node reports.
func (s *Env) term(ctx context.Context) (term uint64) {
	for _, n := range s.C.Nodes {
		st, _ := s.C.Status(ctx, n)
		term = max(term, st.GetTerm())
	}
	return term
}

// logSince returns a function that returns what the node has logged since this call.
func logSince(n *testbed.Node) func() []byte {
	from := len(n.LogText())
	return func() []byte {
		text := n.LogText()
		return text[min(from, len(text)):]
	}
}
