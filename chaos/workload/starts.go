package workload

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	crand "crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/chaos/check"
	"github.com/hizo/hizo/chaos/history"
	"github.com/hizo/hizo/chaos/testbed"
)

const (
	issuer    = "ci"
	issuerURL = "https://ci.example"
	audience  = "chaos"
	day       = 24 * 3600 // in seconds

	// burst is the name of the workload, login binding, pipeline and vault for the jobs that start
	// in a burst. Their secret never changes. If it did, checking the linearizability of hundreds
	// of concurrent reads would take too long.
	burst    = "burst"
	burstJob = burst + "/" + burst

	sweepJob = Vault + "/" + check.Sweep
)

// setupStarts creates an issuer, and the workloads and pipelines of the jobs that log in with its
// JWTs.
func (w *Workload) setupStarts(ctx context.Context, c *client.Client) error {
	private, err := ecdsa.GenerateKey(elliptic.P256(), crand.Reader)
	if err != nil {
		return err
	}
	key := jose.JSONWebKey{Key: private, KeyID: "k", Algorithm: string(jose.ES256), Use: "sig"}
	if w.signer, err = jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, nil); err != nil {
		return err
	}
	keys, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key.Public()}})
	if err != nil {
		return err
	}
	if _, err := c.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{Issuer: &hizov1.Issuer{
		Name: issuer, Url: issuerURL, Audiences: []string{audience}, Keys: keys, MaxAgeSeconds: 365 * day,
	}}); err != nil {
		return err
	}
	lasting := &hizov1.PipelineVariable{Name: variable, Reference: reference(Vault + "/k1")}
	if err := createPipeline(ctx, c, check.Sweep, sweepJob, lasting, w.passingVariable(0)); err != nil {
		return err
	}

	if _, err := c.Vaults().CreateVault(ctx, &hizov1.CreateVaultRequest{Name: burst}); err != nil {
		return err
	}
	if err := w.putOnce(ctx, c, burst); err != nil {
		return err
	}
	if err := createPipeline(ctx, c, burst, burstJob,
		&hizov1.PipelineVariable{Name: variable, Reference: reference(burst + "/k")}); err != nil {
		return err
	}
	return bind(ctx, c, burstJob, burst)
}

// putOnce stores the secret VAULT/k, which never changes.
func (w *Workload) putOnce(ctx context.Context, c *client.Client, vault string) error {
	e := w.Record.Begin(history.Event{Client: vault, Kind: history.Put, Key: vault + "/k", Value: w.value()})
	put, err := c.Secrets().Put(ctx,
		&hizov1.PutRequest{Vault: vault, Path: "k", Fields: map[string][]byte{"v": []byte(e.Value)}})
	e.Version = put.GetVersion()
	w.Record.End(outcome(e, err))
	return err
}

// passingVariable returns the n-th temporary variable of the check.Sweep pipeline. Variable names
// are never reused, so a removed variable never reappears.
func (w *Workload) passingVariable(n int) *hizov1.PipelineVariable {
	return &hizov1.PipelineVariable{
		Name: fmt.Sprint("V", n), Reference: reference(fmt.Sprintf("%s/k%d", Vault, n%w.Keys)),
	}
}

// bind lets JWTs with this subject log in as the workload. The binding has the workload's name.
func bind(ctx context.Context, c *client.Client, workload, subject string) error {
	_, err := c.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: workload, Issuer: issuer, Workload: workload, Match: []*hizov1.Claim{{Name: "sub", Value: subject}},
	}})
	return err
}

// withJWT returns a StartRequest that logs in with a new JWT for the subject. The JWT is
// long-lived, so that it stays valid even if the leader's clock is days ahead.
func (w *Workload) withJWT(subject string) *hizov1.StartRequest {
	now := time.Now().Unix()
	signed, err := w.signer.Sign(fmt.Appendf(nil, `{"iss":%q,"aud":%q,"sub":%q,"iat":%d,"exp":%d}`,
		issuerURL, audience, subject, now-day, now+300*day))
	if err != nil {
		panic(err) // signing with a valid key does not fail
	}
	token, _ := signed.CompactSerialize() // fails only if the JWT has more than one signature
	return &hizov1.StartRequest{
		Login: &hizov1.StartRequest_Jwt{Jwt: &hizov1.LoginTokenRequest{Token: token, ClientKey: testbed.ClientKey()}},
	}
}

// starter is an inject.Injector that wraps the request in a Start RPC, and stores the RPC's
// response.
type starter struct {
	c        *client.Client
	request  *hizov1.StartRequest
	response *hizov1.StartResponse
}

// Inject implements inject.Injector.
func (s *starter) Inject(
	ctx context.Context, req *hizov1.InjectRequest, _ ...grpc.CallOption,
) (_ *hizov1.InjectResponse, err error) {
	s.request.Inject = req
	s.response, err = s.c.Secrets().Start(ctx, s.request)
	return s.response.GetInject(), err
}

// start calls the Start RPC, which logs a job in and returns its pipeline's variables. It returns
// the history event, and the token if one was issued. If ctx has no deadline, callTimeout applies.
func (w *Workload) start(
	ctx context.Context, c *client.Client, e history.Event, req *hizov1.StartRequest,
) (_ history.Event, token string) {
	if e.Kind = history.Start; e.Request == "" {
		e.Request = client.NewRequestID()
	}
	e = w.Record.Begin(e)
	ctx = client.WithRequestID(ctx, e.Request)
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, callTimeout)
		defer cancel()
	}
	job := &starter{c: c, request: req}
	got, err := inject.Fetch(ctx, job, inject.Request{Execution: e.Client, Pipeline: true})
	token = job.response.GetLogin().GetToken()
	if e = outcome(e, err); err == nil {
		for i, v := range got.Variables {
			key, _, _ := strings.Cut(strings.TrimPrefix(v.Source, "hizo://"), "#")
			e.Audit = job.response.GetInject().GetVariables()[i].GetAuditSequence()
			e.Values = append(e.Values, history.Variable{
				Name: v.Name, Key: key, Version: v.Version, Value: string(v.Value.Reveal()), Audit: e.Audit,
			})
		}
		if len(e.Values) == 0 || (token != "") != req.GetIssueToken() {
			e.Reason = fmt.Sprintf("OTHER: %d values, token issued: %t", len(e.Values), token != "")
		}
	}
	w.Record.End(e)
	return e, token
}

// sweeps continuously starts jobs of the check.Sweep workload, while an administrator keeps
// changing the jobs' login binding and pipeline.
func (w *Workload) sweeps(ctx context.Context, seed uint64) {
	var subject atomic.Pointer[string] // the JWT subject accepted by the most recently created binding
	var jobs sync.WaitGroup
	for i := range 3 {
		jobs.Go(func() {
			c := w.jobClient(byte(1 + i))
			defer c.Close()
			rng := rand.New(rand.NewPCG(seed, uint64(400+i)))
			for testbed.Sleep(ctx, time.Duration(rng.IntN(10))*time.Millisecond) {
				s := subject.Load()
				if s == nil {
					continue
				}
				req := w.withJWT(*s)
				req.IssueToken = rng.IntN(2) == 0
				e, _ := w.start(ctx, c, history.Event{
					Client: fmt.Sprint(check.Sweep, i), Principal: "workload/" + sweepJob, Token: *s,
				}, req)
				if e.Outcome != history.OK {
					testbed.Sleep(ctx, 100*time.Millisecond) // stay below the limit of failed logins
				}
			}
		})
	}
	w.administer(ctx, &subject)
	jobs.Wait()
}

// administer repeatedly creates a login binding, replaces a pipeline variable, and deletes the
// binding. Each new binding accepts a different JWT subject, so JWTs for a deleted binding never
// become valid again.
func (w *Workload) administer(ctx context.Context, subject *atomic.Pointer[string]) {
	c := w.admin()
	defer c.Close()
	for n := 0; ctx.Err() == nil; n++ {
		binding, old := fmt.Sprint("binding#", n), w.passingVariable(n).GetName()
		w.insist(ctx, history.Bind, binding, func(ctx context.Context) error {
			return bind(ctx, c, sweepJob, binding)
		})
		subject.Store(&binding)
		testbed.Sleep(ctx, 200*time.Millisecond)
		w.insist(ctx, history.Unset, old, func(ctx context.Context) error {
			_, err := c.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
				Vault: Vault, Name: check.Sweep, Unset: []string{old},
				Set: []*hizov1.PipelineVariable{w.passingVariable(n + 1)},
			})
			return err
		})
		testbed.Sleep(ctx, 100*time.Millisecond)
		w.insist(ctx, history.Unbind, binding, func(ctx context.Context) error {
			_, err := c.Issuers().DeleteBinding(ctx, &hizov1.DeleteBindingRequest{Name: sweepJob})
			return err
		})
		testbed.Sleep(ctx, 80*time.Millisecond)
	}
}

// insist retries a change with the same request ID until the change is acknowledged or ctx is done.
// Waiting for the acknowledgment ensures that the change cannot take effect after a later one.
func (w *Workload) insist(ctx context.Context, kind, what string, change func(context.Context) error) {
	e := history.Event{Client: "admin", Kind: kind, Token: what, Request: client.NewRequestID()}
	for ctx.Err() == nil {
		result := w.record(ctx, e, func(ctx context.Context, _ *history.Event) error { return change(ctx) })
		if result.Outcome == history.OK {
			return
		}
		pause(ctx, result)
	}
}

// thefts starts jobs with one-time secret IDs, while simulated attackers try to use the same IDs.
func (w *Workload) thefts(ctx context.Context, rng *rand.Rand) {
	admin := w.admin()
	defer admin.Close()
	var clients [3]*client.Client
	for i := range clients {
		clients[i] = w.jobClient(byte(11 + i))
		defer clients[i].Close()
	}
	for n := 0; testbed.Sleep(ctx, 200*time.Millisecond); n++ {
		call, cancel := context.WithTimeout(ctx, callTimeout)
		id, err := admin.Identities().CreateSecretID(call, &hizov1.CreateSecretIDRequest{Workload: runner})
		cancel()
		if err == nil {
			w.steal(ctx, clients, fmt.Sprint("secret-id#", n), id.GetSecretId(), rng)
		}
	}
}

// steal makes the owner of a secret ID and an attacker use the ID concurrently. A second attacker
// then replays the ID. Half of the replays also copy the owner's request ID and client key.
func (w *Workload) steal(ctx context.Context, clients [3]*client.Client, name, secretID string, rng *rand.Rand) {
	issueToken := rng.IntN(2) == 0
	start := func(who int, request string, key []byte) (history.Event, string) {
		return w.start(ctx, clients[who], history.Event{
			Client: [...]string{"owner", "thief", "late-thief"}[who], Principal: "workload/" + runner, Token: name,
			OneTime: true, Request: request,
		}, &hizov1.StartRequest{IssueToken: issueToken, Login: &hizov1.StartRequest_SecretId{
			SecretId: &hizov1.LoginWorkloadRequest{Workload: runner, SecretId: secretID, ClientKey: key},
		}})
	}
	var thief sync.WaitGroup
	thief.Go(func() { start(1, "", testbed.ClientKey()) })
	key := testbed.ClientKey()
	owner, token := start(0, "", key)
	thief.Wait()
	if rng.IntN(2) == 0 {
		start(2, owner.Request, key)
	} else {
		start(2, "", testbed.ClientKey())
	}
	if token == "" {
		return
	}
	// Check that the attackers' attempts did not revoke the owner's token.
	c := w.connect(token)
	defer c.Close()
	w.run(ctx, c)
}

// StartBurstJob starts one job of a burst, with a new client. The `host` argument selects the job's
// source IP address.
func (w *Workload) StartBurstJob(ctx context.Context, host byte) error {
	c := w.jobClient(host)
	defer c.Close()
	e := history.Event{Client: burst, Principal: "workload/" + burstJob, Token: burst}
	if e, _ = w.start(ctx, c, e, w.withJWT(burst)); e.Outcome != history.OK {
		return errors.New(e.Reason)
	}
	return nil
}
