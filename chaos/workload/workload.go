// Package workload implements the clients of a chaos run. Each client repeats one kind of call, and
// records every call with its result. Package check verifies the results later.
package workload

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/chaos/check"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// Vault is the name of the vault that holds the workload's secrets. Finding this name in captured
// network traffic indicates a leak, so the name is long enough to rule out chance matches.
const Vault = "vault-of-the-chaos-run"

// The identities that the clients log in as.
const (
	asAdmin = "user/admin"
	asJob   = "workload/" + job
	job     = Vault + "/job"
)

// callTimeout is the timeout of one API call. Every call needs a timeout, because the client would
// otherwise keep waiting for a slow node.
const callTimeout = 4 * time.Second

// passwordTimeout is the timeout of a password login. It is long because password hashing is slow
// on a busy or throttled node, and repeated timeouts would lock the account.
const passwordTimeout = 2 * time.Minute

// Workload runs clients until their context ends.
type Workload struct {
	Record *history.Recorder
	// Connect returns a client with this token, or an unauthenticated client if token is empty.
	Connect func(token string) (*client.Client, error)
	// ConnectJob returns a client for a job. The `host` argument selects the source IP address.
	// Clients with different addresses have separate rate limits for failed logins.
	ConnectJob func(host byte) (*client.Client, error)
	Admin      string // token of a user with the SecurityEngineer role
	Keys       int
	Redis      *testbed.Redis // nil disables rotations and leases

	mark   string            // prefix of all written values
	signer jose.Signer       // signs the JWTs of jobs
	leads  map[string]string // token of each team's SecurityEngineer, by vault

	mu       sync.Mutex
	canaries []string // passwords that the cluster has generated
	notes    map[string]bool
}

// Setup creates the secrets, users and access rules that the clients need. Call it before injecting
// faults.
func (w *Workload) Setup(ctx context.Context) error {
	w.notes, w.mark = map[string]bool{}, crand.Text()
	c, err := w.Connect(w.Admin)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: Vault}); err != nil {
		return err
	}
	if _, err := c.Identities().CreateUser(ctx,
		&hizov1.CreateUserRequest{Name: "sec", Password: []byte(password)}); err != nil {
		return err
	}
	if _, err := c.Identities().GrantRole(ctx, &hizov1.RoleRequest{Role: "SecurityEngineer", Name: "sec"}); err != nil {
		return err
	}
	if _, err := c.Identities().CreateWorkload(ctx, &hizov1.CreateWorkloadRequest{Name: job}); err != nil {
		return err
	}
	if err := w.setupRotation(ctx, c); err != nil {
		return err
	}
	if err := w.setupLeases(ctx, c); err != nil {
		return err
	}
	if err := createPipeline(ctx, c, pipeline, runner,
		&hizov1.PipelineVariable{Name: variable, Reference: reference(Vault + "/k0")}); err != nil {
		return err
	}
	if err := w.setupStarts(ctx, c); err != nil {
		return err
	}
	if err := w.setupTeams(ctx, c); err != nil {
		return err
	}
	_, err = c.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
		Name: "job",
		Text: `permit (principal == Hizo::Workload::"` + job + `", action == Hizo::Action::"inject", resource in Hizo::Vault::"` + Vault + `");`,
	})
	return err
}

// password is the password of the test user whose tokens are revoked during a run. Hard-coding it
// is safe, because the cluster is deleted afterward.
const password = "correct horse battery staple, thirty-two"

// Canaries returns strings that must not appear on disks or in the network traffic. The first
// string is the prefix of every secret value that the clients write. The other strings are the
// newest passwords that the cluster has generated.
func (w *Workload) Canaries() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]string{w.mark}, w.canaries...)
}

// Checkpoints returns the signed audit checkpoints that the workload fetched during the run.
func (w *Workload) Checkpoints() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []string
	for n := range w.notes {
		out = append(out, n)
	}
	return out
}

func (w *Workload) value() string { return w.mark + crand.Text() }

// canary adds a password to the list that the leak scanner searches for. It drops the oldest
// password if the list is full.
func (w *Workload) canary(v string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slices.Contains(w.canaries, v) {
		return
	}
	if w.canaries = append(w.canaries, v); len(w.canaries) > 8 {
		w.canaries = w.canaries[1:]
	}
}

// Run runs all clients until ctx ends.
func (w *Workload) Run(ctx context.Context, seed uint64) {
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			w.runRegisterOps(ctx, fmt.Sprintf("kv%d", i), rand.New(rand.NewPCG(seed, uint64(i))))
		})
	}
	for i := range 2 {
		wg.Go(func() { w.injects(ctx, fmt.Sprintf("job%d", i), rand.New(rand.NewPCG(seed, uint64(100+i)))) })
	}
	wg.Go(func() { w.revocations(ctx, rand.New(rand.NewPCG(seed, 200))) })
	wg.Go(func() { w.rotations(ctx) })
	wg.Go(func() { w.logins(ctx) })
	wg.Go(func() { w.leases(ctx, rand.New(rand.NewPCG(seed, 300))) })
	wg.Go(func() { w.runPipelines(ctx) })
	wg.Go(func() { w.sweeps(ctx, seed) })
	wg.Go(func() { w.thefts(ctx, rand.New(rand.NewPCG(seed, 500))) })
	wg.Go(func() { w.shares(ctx, rand.New(rand.NewPCG(seed, 600))) })
	wg.Go(func() { w.backups(ctx) })
	wg.Go(func() { w.witness(ctx) })
	wg.Wait()
}

// outcome returns the event e with its Outcome and Reason set according to the call's error.
func outcome(e history.Event, err error) history.Event {
	var unknown *client.UnknownOutcomeError
	var known *client.Error
	switch {
	case err == nil:
		e.Outcome = history.OK
	case errors.As(err, &unknown):
		e.Outcome, e.Reason = history.Unknown, "UNKNOWN_OUTCOME"
	case errors.As(err, &known):
		e.Outcome, e.Reason = history.No, known.Reason
	default:
		e.Outcome, e.Reason = history.No, "OTHER: "+err.Error()
	}
	return e
}

// readOutcome is like outcome, for reads, where "not found" is a valid result.
func readOutcome(e history.Event, err error) history.Event {
	if e = outcome(e, err); e.Reason == hizov1.ReasonNotFound {
		e.Outcome = history.OK
	}
	return e
}

// pause backs off briefly after a failed call, so that a client does not spin on errors.
func pause(ctx context.Context, e history.Event) {
	if e.Outcome != history.OK {
		sleep(ctx, 30*time.Millisecond)
	}
}

func (w *Workload) key(rng *rand.Rand) (path, key string) {
	path = fmt.Sprintf("k%d", rng.IntN(w.Keys))
	return path, Vault + "/" + path
}

// runRegisterOps repeats puts, compare-and-sets and reveals of random secrets.
func (w *Workload) runRegisterOps(ctx context.Context, name string, rng *rand.Rand) {
	c, err := w.Connect(w.Admin)
	if err != nil {
		return
	}
	defer c.Close()
	seen := map[string]uint32{}
	for ctx.Err() == nil {
		path, key := w.key(rng)
		var e history.Event
		switch n := rng.IntN(100); {
		case n < 50:
			e = w.reveal(ctx, c, history.Event{Client: name, Principal: asAdmin, Kind: history.Reveal, Key: key}, path)
		default:
			e = history.Event{
				Client: name, Kind: history.Put, Key: key, Value: w.value(), Request: client.NewRequestID(),
			}
			req := &hizov1.PutRequest{Vault: Vault, Path: path, Fields: map[string][]byte{"v": []byte(e.Value)}}
			if n >= 80 {
				e.Kind, e.CAS = history.CAS, seen[key]
				req.Cas = &e.CAS
			}
			e = w.Record.Begin(e)
			call, cancel := context.WithTimeout(ctx, callTimeout)
			r, err := c.Secrets().Put(client.WithRequestID(call, e.Request), req)
			cancel()
			e = outcome(e, err)
			e.Version = r.GetVersion()
			w.Record.End(e)
		}
		if e.Version != 0 {
			seen[key] = e.Version
		}
		pause(ctx, e)
	}
}

func (w *Workload) reveal(ctx context.Context, c *client.Client, e history.Event, path string) history.Event {
	e = w.Record.Begin(e)
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err := c.Secrets().Reveal(call, &hizov1.RevealRequest{Vault: Vault, Path: path})
	e = readOutcome(e, err)
	e.Version, e.Value, e.Audit = r.GetVersion(), string(r.GetFields()["v"]), r.GetAuditSequence()
	w.Record.End(e)
	return e
}

// Reread reads back every secret version that the cluster is required to have kept.
func (w *Workload) Reread(ctx context.Context) error {
	c, err := w.Connect(w.Admin)
	if err != nil {
		return err
	}
	defer c.Close()
	var keys sync.WaitGroup
	for i := range w.Keys {
		keys.Go(func() {
			path := fmt.Sprintf("k%d", i)
			e := w.reveal(ctx, c, history.Event{
				Client: "reread", Principal: asAdmin, Kind: history.Reveal, Key: Vault + "/" + path,
			}, path)
			for version := e.Version; version > 0 && version+fsm.MaxVersions > e.Version+1; version-- {
				one := w.Record.Begin(history.Event{
					Client: "reread", Principal: asAdmin, Kind: history.Reread, Key: e.Key, Version: version,
				})
				call, cancel := context.WithTimeout(ctx, callTimeout)
				r, err := c.Secrets().Reveal(call, &hizov1.RevealRequest{Vault: Vault, Path: path, Version: version})
				cancel()
				one = outcome(one, err)
				one.Value, one.Audit = string(r.GetFields()["v"]), r.GetAuditSequence()
				w.Record.End(one)
			}
		})
	}
	keys.Wait()
	return nil
}

// injects repeatedly logs in with a one-time secret ID and fetches a secret with the Inject API
// call. That call returns values encrypted to the client's keys.
func (w *Workload) injects(ctx context.Context, name string, rng *rand.Rand) {
	admin, err := w.Connect(w.Admin)
	if err != nil {
		return
	}
	defer admin.Close()
	for ctx.Err() == nil {
		c, err := w.login(ctx, admin, name, job)
		if err != nil {
			pause(ctx, history.Event{Outcome: history.No})
			continue
		}
		for range 50 {
			if ctx.Err() != nil {
				break
			}
			_, key := w.key(rng)
			pause(ctx, w.injectSecret(ctx, c, history.Event{Client: name, Principal: asJob, Kind: history.Inject, Key: key}))
		}
		_ = c.Close()
	}
}

// login logs a workload in with a new secret id.
func (w *Workload) login(ctx context.Context, admin *client.Client, name, workload string) (*client.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	id, err := admin.Identities().CreateSecretID(ctx, &hizov1.CreateSecretIDRequest{Workload: workload})
	if err != nil {
		return nil, err
	}
	anonymous, err := w.Connect("")
	if err != nil {
		return nil, err
	}
	defer anonymous.Close()
	e := w.Record.Begin(history.Event{Client: name, Kind: history.Login})
	login, err := anonymous.Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: workload, SecretId: id.GetSecretId(), ClientKey: clientKey(),
	})
	w.Record.End(outcome(e, err))
	if err != nil {
		return nil, err
	}
	return w.Connect(login.GetToken())
}

// inject makes one Inject call and decrypts the result. The `value` callback extracts the secret
// value, its version and its audit sequence number from the response.
func (w *Workload) inject(ctx context.Context, c *client.Client, e history.Event, request *hizov1.InjectRequest,
	value func(*hybrid.Receiver, *hizov1.InjectResponse) (secret.Bytes, uint32, uint64, error)) history.Event {
	key, err := hybrid.NewKey()
	if err != nil {
		return e
	}
	request.ExecutionKey, request.Execution = key.Public(), e.Client
	e = w.Record.Begin(e)
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err := c.Secrets().Inject(call, request)
	if e = readOutcome(e, err); err == nil {
		var v secret.Bytes
		from, err := inject.NewReceiver(key, r.GetResponseKey())
		if err == nil {
			v, e.Version, e.Audit, err = value(from, r)
		}
		if err != nil {
			e.Reason = "OTHER: " + err.Error()
		}
		e.Value = string(v.Reveal())
	}
	w.Record.End(e)
	return e
}

// injectSecret injects the secret e.Key.
func (w *Workload) injectSecret(ctx context.Context, c *client.Client, e history.Event) history.Event {
	vault, path, _ := strings.Cut(e.Key, "/")
	request := &hizov1.InjectRequest{Refs: []*hizov1.InjectRequest_Ref{{Vault: vault, Path: path, Field: "v"}}}
	return w.inject(ctx, c, e, request,
		func(from *hybrid.Receiver, r *hizov1.InjectResponse) (secret.Bytes, uint32, uint64, error) {
			v := r.GetValues()[0]
			value, err := inject.OpenValue(from, inject.Target{
				Cluster: r.GetClusterId(), Principal: r.GetPrincipal(), Vault: vault, Path: path, Field: "v",
				Version: v.GetVersion(),
			}, v.GetSealed())
			return value, v.GetVersion(), v.GetAuditSequence(), err
		})
}

// revocations logs a user in, shares the token between two clients, and revokes it while they keep
// using it.
func (w *Workload) revocations(ctx context.Context, rng *rand.Rand) {
	anonymous, err := w.Connect("")
	if err != nil {
		return
	}
	defer anonymous.Close()
	for n := 0; ctx.Err() == nil; n++ {
		id := fmt.Sprintf("sec#%d", n)
		e := w.Record.Begin(history.Event{Client: "sec", Kind: history.Login, Token: id})
		call, cancel := context.WithTimeout(ctx, passwordTimeout)
		login, err := anonymous.Auth().Login(call, &hizov1.LoginRequest{User: "sec", Password: []byte(password)})
		cancel()
		e = outcome(e, err)
		w.Record.End(e)
		if err != nil {
			pause(ctx, e)
			continue
		}
		w.useAndRevoke(ctx, id, login.GetToken(), time.Duration(200+rng.IntN(800))*time.Millisecond, rng.Uint64())
	}
}

func (w *Workload) useAndRevoke(ctx context.Context, id, token string, use time.Duration, seed uint64) {
	c, err := w.Connect(token)
	if err != nil {
		return
	}
	defer c.Close()
	ctx, end := context.WithCancel(ctx)
	defer end()
	var users sync.WaitGroup
	for i := range 2 {
		users.Go(func() {
			c, err := w.Connect(token) // a separate client, which may use a different node than the revoking client
			if err != nil {
				return
			}
			defer c.Close()
			rng := rand.New(rand.NewPCG(seed, uint64(i)))
			for ctx.Err() == nil {
				path, key := w.key(rng)
				pause(ctx, w.reveal(ctx, c, history.Event{
					Client: fmt.Sprintf("sec%d", i), Principal: check.Session, Kind: history.UseOf, Key: key, Token: id,
				}, path))
			}
		})
	}
	select {
	case <-ctx.Done():
	case <-time.After(use):
	}
	e := w.Record.Begin(history.Event{Client: "sec", Kind: history.Revoke, Token: id, Request: client.NewRequestID()})
	call, cancel := context.WithTimeout(ctx, callTimeout)
	_, err = c.Auth().Logout(client.WithRequestID(call, e.Request), &hizov1.LogoutRequest{})
	cancel()
	w.Record.End(outcome(e, err))
	select {
	case <-ctx.Done():
	case <-time.After(300 * time.Millisecond):
	}
	end()
	users.Wait()
}

// witness polls the cluster for its latest signed audit checkpoint, and saves each one for
// Workload.Checkpoints.
func (w *Workload) witness(ctx context.Context) {
	c, err := w.Connect(w.Admin)
	if err != nil {
		return
	}
	defer c.Close()
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		r, err := c.Audit().LatestCheckpoint(call, &hizov1.CheckpointRequest{})
		cancel()
		if err == nil && r.GetCheckpoint() != "" {
			w.mu.Lock()
			w.notes[r.GetCheckpoint()] = true
			w.mu.Unlock()
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}
