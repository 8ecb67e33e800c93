package soak

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/crypto/hybrid"
)

const (
	vault   = "ml"
	secrets = 1009 // a prime, so that stepping through the secrets with any stride reaches all of them
	rotated = "rotated"
)

func path(i int) string { return fmt.Sprintf("models/%04d", i%secrets) }

// newLoad creates the secrets, a workload, and a user in Redis.
func newLoad(ctx context.Context, c *testbed.Cluster, redis *testbed.Redis) (l *load, err error) {
	l = &load{cluster: c}
	l.token.Store(c.Token())
	if l.admin, err = l.connect(func(context.Context) (string, error) {
		return l.token.Load().(string), nil
	}); err != nil {
		return nil, err
	}
	if l.anonymous, err = l.connect(nil); err != nil {
		return nil, err
	}
	step := func(_ any, failed error) { err = errors.Join(err, failed) }
	step(l.admin.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: vault}))
	step(l.admin.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: vault + "/job"}))
	step(nil, testbed.Permit(ctx, l.admin, vault+"/job", "inject", vault))
	step(redis.SetUpRotation(ctx, l.admin, vault, rotated, rotated))
	return l, errors.Join(err, harness.Repeat(ctx, secrets, 16, l.put))
}

func (l *load) put(ctx context.Context, i int) error {
	return testbed.Put(ctx, l.admin, vault, path(i), "v", make([]byte, 256))
}

// request sends request number i. One in four is a put, and the others are reveals.
func (l *load) request(ctx context.Context, i int) (err error) {
	begun := time.Now()
	if i%4 == 0 {
		err = l.put(ctx, i)
	} else {
		var r *hizov1.RevealResponse
		if r, err = l.admin.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: vault, Path: path(i * 37)}); err == nil {
			l.record.Store(r.GetAuditSequence())
		}
	}
	if err == nil {
		l.completed.Add(1)
		l.latency.add(time.Since(begun).Seconds() * 1000)
	}
	return err
}

// job logs a workload in and fetches a value over a new connection. Half of the jobs log out; the
// others let their tokens expire.
func (l *load) job(ctx context.Context, i int) error {
	id, err := l.admin.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: vault + "/job"})
	if err != nil {
		return err
	}

	login, err := l.anonymous.Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: vault + "/job", SecretId: id.GetSecretId(), ClientKey: testbed.ClientKey(), TtlSeconds: 300,
	})
	if err != nil {
		return err
	}
	c, err := l.connect(client.Token(login.GetToken()))
	if err != nil {
		return err
	}
	defer c.Close()
	key, err := hybrid.NewKey()
	if err != nil {
		return err
	}
	_, err = c.Secrets().Inject(ctx, &hizov1.InjectRequest{ExecutionKey: key.Public(), Execution: fmt.Sprint("job", i),
		Refs: []*hizov1.InjectRequest_Ref{{Vault: vault, Path: path(i), Field: "v"}}})
	if err == nil && i%2 == 0 {
		_, err = c.Auth().Logout(ctx, &hizov1.LogoutRequest{})
	}
	return err
}

// watch opens a watch of the vault on a new connection, and closes it after 100 events.
func (l *load) watch(ctx context.Context, _ int) error {
	c, err := l.connect(l.admin.CurrentToken)
	if err != nil {
		return err
	}
	defer c.Close()
	left := 100
	for _, err := range c.Watch(ctx, client.WatchConfig{Prefixes: []string{vault + "/"}}) {
		if left--; left == 0 || err != nil {
			return err
		}
	}
	return errors.New("the watch ended early")
}

// export reads the audit records since the last export. These reads fill the database's cache, so
// that the soak test also exercises memory outside the Go heap.
func (l *load) export(ctx context.Context, _ int) error {
	_, err := testbed.Export(ctx, l.admin, l.exported.Swap(l.record.Load()), io.Discard)
	return err
}

// passwordLogin logs the administrator in and replaces the shared token, so that the test can
// outlast a token's TTL. Every sixth call performs two logins concurrently.
func (l *load) passwordLogin(ctx context.Context, i int) error {
	n := 1
	if i%6 == 5 {
		n = 2
	}
	return harness.Repeat(ctx, n, n, func(ctx context.Context, _ int) error {
		login, err := l.anonymous.Auth().Login(ctx, &hizov1.LoginRequest{
			User: "admin", Password: []byte(l.cluster.Password), TtlSeconds: 600,
		})
		if err == nil {
			l.token.Store(login.GetToken())
		}
		return err
	})
}

// rotate changes the password in Redis, and waits for the end of the rotation.
func (l *load) rotate(ctx context.Context, _ int) error {
	which := &hizov1.RotationRequest{Vault: vault, Path: rotated}
	begun, err := l.admin.Rotations().Run(ctx, &hizov1.RunRotationRequest{Vault: vault, Path: rotated})
	if err != nil {
		return err
	}
	for tick := time.Tick(time.Second); wait(ctx, tick); {
		history, err := l.admin.Rotations().History(ctx, which)
		if err != nil {
			return err
		}
		for _, a := range history.GetAttempts() {
			if a.GetNumber() != begun.GetAttempt() {
				continue
			}
			if a.GetOutcome() != "finished" {
				return fmt.Errorf("%s: %s", a.GetOutcome(), a.GetDetail())
			}
			return nil
		}
	}
	return ctx.Err()
}
