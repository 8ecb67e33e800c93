// Package workload implements the clients of a chaos run. Each client repeats one kind of call, and
// records every call with its result. Package check verifies the results later.
package workload

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"maps"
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
	Record  *history.Recorder
	Cluster *testbed.Cluster
	Keys    int
	Redis   *testbed.Redis // nil disables rotations and leases

	mark   string            // prefix of all written values
	signer jose.Signer       // signs the JWTs of jobs
	leads  map[string]string // token of each team's SecurityEngineer, by vault

	mu       sync.Mutex
	canaries []string // passwords that the cluster has generated
	notes    map[string]bool
}

// connect returns a client with this token, or an unauthenticated client if token is empty.
func (w *Workload) connect(token string) *client.Client { return must(w.Cluster.Client(token)) }

// admin returns a new client of the administrator.
func (w *Workload) admin() *client.Client { return w.connect(w.Cluster.Token()) }

// jobClient returns a client for a job. The `host` argument selects the source IP address. Clients
// with different addresses have separate rate limits for failed logins.
func (w *Workload) jobClient(host byte) *client.Client { return must(w.Cluster.JobClient(host)) }

// must panics on an error. Creating a client fails only if its configuration is invalid, and a run
// that went on without the client would check less than it claims.
func must(c *client.Client, err error) *client.Client {
	if err != nil {
		panic(err)
	}
	return c
}

// Setup creates the secrets, users and access rules that the clients need. Call it before injecting
// faults.
func (w *Workload) Setup(ctx context.Context) error {
	w.notes, w.mark = map[string]bool{}, crand.Text()
	c := w.admin()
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
	return testbed.Permit(ctx, c, job, "inject", Vault)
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
	return slices.Collect(maps.Keys(w.notes))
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

// record makes one call and records it. The call has the timeout callTimeout, and e's request ID if
// e has one. The `call` function stores the call's results in the event.
func (w *Workload) record(
	ctx context.Context, e history.Event, call func(context.Context, *history.Event) error,
) history.Event {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if e.Request != "" {
		ctx = client.WithRequestID(ctx, e.Request)
	}
	e = w.Record.Begin(e)
	err := call(ctx, &e)
	e = outcome(e, err)
	w.Record.End(e)
	return e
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
		reads := e.Kind == history.Reveal || e.Kind == history.UseOf || e.Kind == history.Inject
		if reads && e.Reason == hizov1.ReasonNotFound {
			e.Outcome = history.OK // "not found" is a valid result of a read
		}
	default:
		e.Outcome, e.Reason = history.No, "OTHER: "+err.Error()
	}
	return e
}

// pause backs off briefly after a failed call, so that a client does not spin on errors.
func pause(ctx context.Context, e history.Event) {
	if e.Outcome != history.OK {
		testbed.Sleep(ctx, 30*time.Millisecond)
	}
}

func (w *Workload) key(rng *rand.Rand) (path, key string) {
	path = fmt.Sprintf("k%d", rng.IntN(w.Keys))
	return path, Vault + "/" + path
}

// runRegisterOps repeats puts, compare-and-sets and reveals of random secrets.
func (w *Workload) runRegisterOps(ctx context.Context, name string, rng *rand.Rand) {
	c := w.admin()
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
			e = w.record(ctx, e, func(ctx context.Context, e *history.Event) error {
				r, err := c.Secrets().Put(ctx, req)
				e.Version = r.GetVersion()
				return err
			})
		}
		if e.Version != 0 {
			seen[key] = e.Version
		}
		pause(ctx, e)
	}
}

// reveal reads the version e.Version of a secret, or the current version if e.Version is 0.
func (w *Workload) reveal(ctx context.Context, c *client.Client, e history.Event, path string) history.Event {
	return w.record(ctx, e, func(ctx context.Context, e *history.Event) error {
		r, err := c.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: Vault, Path: path, Version: e.Version})
		e.Version, e.Value, e.Audit = cmp.Or(e.Version, r.GetVersion()), string(r.GetFields()["v"]), r.GetAuditSequence()
		return err
	})
}

// Reread reads back every secret version that the cluster is required to have kept.
func (w *Workload) Reread(ctx context.Context) {
	c := w.admin()
	defer c.Close()
	var keys sync.WaitGroup
	for i := range w.Keys {
		keys.Go(func() {
			path := fmt.Sprintf("k%d", i)
			e := w.reveal(ctx, c, history.Event{
				Client: "reread", Principal: asAdmin, Kind: history.Reveal, Key: Vault + "/" + path,
			}, path)
			for version := e.Version; version > 0 && version+fsm.MaxVersions > e.Version+1; version-- {
				w.reveal(ctx, c, history.Event{
					Client: "reread", Principal: asAdmin, Kind: history.Reread, Key: e.Key, Version: version,
				}, path)
			}
		})
	}
	keys.Wait()
}

// injects repeatedly fetches a secret with the Inject API call. That call returns values encrypted
// to the client's keys.
func (w *Workload) injects(ctx context.Context, name string, rng *rand.Rand) {
	w.loopAs(ctx, name, job, 50, func(c *client.Client) {
		_, key := w.key(rng)
		pause(ctx, w.injectSecret(ctx, c, history.Event{Client: name, Principal: asJob, Kind: history.Inject, Key: key}))
	})
}

// loopAs calls the `do` function with a client of the workload until ctx is done. It logs in again
// after the given number of calls.
func (w *Workload) loopAs(ctx context.Context, name, workload string, calls int, do func(*client.Client)) {
	admin := w.admin()
	defer admin.Close()
	for ctx.Err() == nil {
		c, err := w.login(ctx, admin, name, workload)
		if err != nil {
			pause(ctx, history.Event{Outcome: history.No})
			continue
		}
		for i := 0; i < calls && ctx.Err() == nil; i++ {
			do(c)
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
	anonymous := w.connect("")
	defer anonymous.Close()
	e := w.Record.Begin(history.Event{Client: name, Kind: history.Login})
	login, err := anonymous.Auth().LoginWorkload(ctx, &hizov1.LoginWorkloadRequest{
		Workload: workload, SecretId: id.GetSecretId(), ClientKey: testbed.ClientKey(),
	})
	w.Record.End(outcome(e, err))
	if err != nil {
		return nil, err
	}
	return w.connect(login.GetToken()), nil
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
	if e = outcome(e, err); err == nil {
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
	anonymous := w.connect("")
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
	c := w.connect(token)
	defer c.Close()
	ctx, end := context.WithCancel(ctx)
	defer end()
	var users sync.WaitGroup
	for i := range 2 {
		users.Go(func() {
			c := w.connect(token) // a separate client, which may use a different node than the revoking client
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
	testbed.Sleep(ctx, use)
	e := history.Event{Client: "sec", Kind: history.Revoke, Token: id, Request: client.NewRequestID()}
	w.record(ctx, e, func(ctx context.Context, _ *history.Event) error {
		_, err := c.Auth().Logout(ctx, &hizov1.LogoutRequest{})
		return err
	})
	testbed.Sleep(ctx, 300*time.Millisecond)
	end()
	users.Wait()
}

// witness polls the cluster for its latest signed audit checkpoint, and saves each one for
// Workload.Checkpoints.
func (w *Workload) witness(ctx context.Context) {
	c := w.admin()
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
		testbed.Sleep(ctx, time.Second)
	}
}
