package api_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// starts is a cluster fixture for tests of the Start RPC. Each test gets its own workload, and an
// issuer, a binding and a pipeline with the same name as the workload. The pipeline has the
// variables A and B.
type starts struct {
	*pipelines
	idp  *issuertest.Issuer
	name string
	n    int
}

type proposeFunc = func(context.Context, fsm.Command) (fsm.Result, error)

func newStarts(t *testing.T, opts apitest.Options) *starts {
	t.Helper()
	p := &pipelines{t: t}
	opts.Wrap = func(_ string, n api.Node) api.Node { return &faulty{Node: n, fault: &p.fault} }
	p.Cluster = apitest.StartAny(t, opts)
	p.Vault("ml")
	p.Put("ml", "a", "v", "first")
	p.Put("ml", "b", "v", "second")
	s := &starts{pipelines: p, idp: issuertest.New(t)}
	s.renew(t)
	return s
}

func (s *starts) renew(t *testing.T) {
	t.Helper()
	s.n++
	s.t, s.name = t, fmt.Sprint("job", s.n)
	s.fault.Store(nil)
	s.Workload("ml/"+s.name, "")
	s.create(s.name, s.name)
	s.mustSet(s.name, "A=hizo://ml/a#v", "B=hizo://ml/b#v")
}

// jwt returns a JWT of the workload.
func (s *starts) jwt(once bool) *hizov1.LoginTokenRequest {
	ctx, url := s.t.Context(), "https://"+s.name+".example"
	must(s.Engineer.Issuers().PutIssuer(ctx, &hizov1.PutIssuerRequest{Issuer: &hizov1.Issuer{
		Name: s.name, Url: url, Keys: s.idp.JWKS(), Once: once,
	}}))
	must(s.Engineer.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: "ml/" + s.name, Issuer: s.name, Workload: s.name, Match: match("repository", "org/model"),
	}}))
	audience := fmt.Sprintf("%s%x", hizov1.AudiencePrefix, s.ID)
	return &hizov1.LoginTokenRequest{
		Token: s.idp.GitHub(audience, map[string]any{"iss": url}), ClientKey: apitest.ClientKey(),
	}
}

func (s *starts) secretID(uses uint32) *hizov1.LoginWorkloadRequest {
	id := must(s.Engineer.Identities().CreateSecretID(s.t.Context(),
		&hizov1.CreateSecretIDRequest{Workload: "ml/" + s.name, Uses: uses}))
	return &hizov1.LoginWorkloadRequest{Workload: "ml/" + s.name, SecretId: id.GetSecretId(), ClientKey: apitest.ClientKey()}
}

// jobCredentials lists the kinds of credential that a job can log in with. Each `make` function
// returns a StartRequest that has a credential but requests no values.
var jobCredentials = []struct {
	name    string
	oneTime bool
	make    func(*starts) *hizov1.StartRequest
}{
	{"JWT", false, func(s *starts) *hizov1.StartRequest {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Jwt{Jwt: s.jwt(false)}}
	}},
	{"one-time JWT", true, func(s *starts) *hizov1.StartRequest {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_Jwt{Jwt: s.jwt(true)}}
	}},
	{"one-time secret ID", true, func(s *starts) *hizov1.StartRequest {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_SecretId{SecretId: s.secretID(0)}}
	}},
	{"secret ID", false, func(s *starts) *hizov1.StartRequest {
		return &hizov1.StartRequest{Login: &hizov1.StartRequest_SecretId{SecretId: s.secretID(1000)}}
	}},
}

// starting is an inject.Injector that sends each request through the Start RPC.
type starting struct {
	*client.Client
	start *hizov1.StartRequest
	login *hizov1.LoginResponse
}

func (s *starting) Inject(
	ctx context.Context, req *hizov1.InjectRequest, _ ...grpc.CallOption,
) (*hizov1.InjectResponse, error) {
	out, err := s.Secrets().Start(ctx, &hizov1.StartRequest{
		Login: s.start.Login, Inject: req, IssueToken: s.start.IssueToken,
		IssueTokenIfSingleUse: s.start.IssueTokenIfSingleUse,
	})
	s.login = out.GetLogin()
	return out.GetInject(), err
}

// startJob starts a job, and checks its values.
func startJob(ctx context.Context, c *client.Client, req *hizov1.StartRequest) (*hizov1.LoginResponse, error) {
	job := &starting{Client: c, start: req}
	got, err := inject.Fetch(ctx, job, inject.Request{Pipeline: true})
	if err != nil {
		return nil, err
	}
	if v := variables(got); v["A"] != "first" || v["B"] != "second" {
		return nil, fmt.Errorf("wrong values: %v", v)
	}
	return job.login, nil
}

// intercept routes the workload's next Raft command with a non-nil Body through f. It does so only
// once.
func (s *starts) intercept(f New) {
	var done atomic.Bool
	s.fault.Store(new(New(func(ctx context.Context, cmd fsm.Command, propose proposeFunc) (fsm.Result, error) {
		if cmd.Principal != "workload/ml/"+s.name || cmd.Body == nil || done.Swap(true) {
			return propose(ctx, cmd)
		}
		return f(ctx, cmd, propose)
	})))
}

var errResponseLost = &cluster.UnknownOutcomeError{Err: errors.New("the response was lost")}

func TestStart(t *testing.T) {
	t.Parallel()
	s := newStarts(t, apitest.Options{})
	for _, credential := range jobCredentials {
		run := func(name string, test func(t *testing.T, req *hizov1.StartRequest)) {
			t.Run(credential.name+"/"+name, func(t *testing.T) {
				s.renew(t)
				test(t, credential.make(s))
			})
		}
		run("one command and one record", func(t *testing.T, req *hizov1.StartRequest) {
			var commands []fsm.Command
			s.fault.Store(new(New(func(ctx context.Context, cmd fsm.Command, propose proposeFunc) (fsm.Result, error) {
				commands = append(commands, cmd)
				return propose(ctx, cmd)
			})))
			store := s.Leader().Store()
			before := store.AuditSize()
			if login, err := startJob(t.Context(), s.Client(), req); err != nil || login != nil {
				t.Fatalf("got the token %v and the error %v", login, err)
			}
			if len(commands) != 1 || len(commands[0].Body.(*fsm.Start).Login.Token.Hash) != 0 {
				t.Errorf("want one command without a token, got %d", len(commands))
			}
			records := map[uint64]bool{}
			for rec, err := range store.AuditRecords(before, store.AuditSize()) {
				if err == nil && rec.Principal == "workload/ml/"+s.name {
					records[rec.Seq] = true
				}
			}
			if len(records) != 1 {
				t.Errorf("the start has %d audit records", len(records))
			}
		})
		run("token on request", func(t *testing.T, req *hizov1.StartRequest) {
			req.IssueToken = true
			if reason := alive(t, s.As(must(startJob(t.Context(), s.Client(), req)))); reason != "" {
				t.Errorf("the token is rejected: %s", reason)
			}
		})
		run("token if single use", func(t *testing.T, req *hizov1.StartRequest) {
			req.IssueTokenIfSingleUse = true
			login := must(startJob(t.Context(), s.Client(), req))
			if want := credential.oneTime || req.GetSecretId() != nil; (login != nil) != want {
				t.Errorf("token issued: %t, want %t", login != nil, want)
			}
		})
		run("only the same client may retry", func(t *testing.T, req *hizov1.StartRequest) {
			s.intercept(func(ctx context.Context, cmd fsm.Command, propose proposeFunc) (fsm.Result, error) {
				must(propose(ctx, cmd))
				return fsm.Result{}, errResponseLost
			})
			ctx := client.WithRequestID(t.Context(), client.NewRequestID())
			must(startJob(ctx, s.Client(), req))
			// Each replay uses a different execution key, as an attacker with a stolen request
			// would.
			for what, ctx := range map[string]context.Context{"a new": t.Context(), "the same": ctx} {
				if _, err := startJob(ctx, s.Client(), req); credential.oneTime && err == nil {
					t.Errorf("a replay with %s request ID succeeded", what)
				}
			}
		})
		run("a failure uses nothing up", func(t *testing.T, req *hizov1.StartRequest) {
			s.mustSet(s.name, "C=hizo://ml/absent#v")
			_, err := startJob(t.Context(), s.Client(), req)
			if apitest.Reason(err) != hizov1.ReasonNotFound {
				t.Errorf("a missing secret: %v", err)
			}
			must(s.Engineer.Policies().PutPolicy(t.Context(), &hizov1.PutPolicyRequest{
				Name: s.name, Text: `forbid(principal == Hizo::Workload::"ml/` + s.name + `", action, resource);`,
			}))
			if _, err = startJob(t.Context(), s.Client(), req); apitest.Reason(err) != hizov1.ReasonPermissionDenied {
				t.Errorf("a forbidden start: %v", err)
			}
			must(s.Engineer.Policies().DeletePolicy(t.Context(), &hizov1.DeletePolicyRequest{Name: s.name}))
			s.mustSet(s.name, "C=hizo://ml/a#v")
			must(startJob(t.Context(), s.Client(), req))
		})

		// Guarantee 2: a revocation takes effect even if it commits after Start was authorized, but
		// before Start's own command commits.
		revocations := map[string]func(ctx context.Context) error{
			"workload disabled": func(ctx context.Context) error {
				return errorOf(s.Engineer.Identities().DisableWorkload(ctx,
					&hizov1.DisableRequest{Name: "ml/" + s.name}))
			},
			"pipeline deleted": func(ctx context.Context) error {
				return errorOf(s.Engineer.Pipelines().DeletePipeline(ctx,
					&hizov1.DeletePipelineRequest{Vault: "ml", Name: s.name}))
			},
			"pipeline changed": func(context.Context) error { return s.set(s.Engineer, s.name, "A=hizo://ml/b#v") },
			"policy added": func(ctx context.Context) error {
				return errorOf(s.Engineer.Policies().PutPolicy(ctx, &hizov1.PutPolicyRequest{
					Name: s.name, Text: `forbid(principal == Hizo::Workload::"ml/` + s.name + `", action, resource);`,
				}))
			},
		}
		if credential.name == "JWT" || credential.name == "one-time JWT" {
			revocations["binding deleted"] = func(ctx context.Context) error {
				return errorOf(s.Engineer.Issuers().DeleteBinding(ctx,
					&hizov1.DeleteBindingRequest{Name: "ml/" + s.name}))
			}
			revocations["binding narrowed"] = func(ctx context.Context) error {
				return errorOf(s.Engineer.Issuers().PutBinding(ctx, &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
					Name: "ml/" + s.name, Issuer: s.name, Workload: s.name, Match: match("repository", "org/other"),
				}}))
			}
		}
		for name, revoke := range revocations {
			run(name, func(t *testing.T, req *hizov1.StartRequest) {
				var first fsm.Result
				s.intercept(func(ctx context.Context, cmd fsm.Command, propose proposeFunc) (_ fsm.Result, err error) {
					if err := revoke(t.Context()); err != nil {
						t.Error(err)
					}
					first, err = propose(ctx, cmd)
					return first, err
				})
				if _, err := startJob(t.Context(), s.Client(), req); err == nil || first.Code != fsm.CodeSuperseded {
					t.Errorf("Apply returned code %d, and the job got the error %v", first.Code, err)
				}
			})
		}
	}

	// A client gives up on a slow attempt and retries. If the first attempt is applied after the
	// retry, it must not revoke the token that the client now uses.
	calls := map[string]func(ctx context.Context) func() (*hizov1.LoginResponse, error){
		"LoginToken": func(ctx context.Context) func() (*hizov1.LoginResponse, error) {
			req := s.jwt(false)
			return func() (*hizov1.LoginResponse, error) { return s.Client().Auth().LoginToken(ctx, req) }
		},
		"LoginWorkload": func(ctx context.Context) func() (*hizov1.LoginResponse, error) {
			req := s.secretID(0)
			return func() (*hizov1.LoginResponse, error) { return s.Client().Auth().LoginWorkload(ctx, req) }
		},
		"replace_token": func(ctx context.Context) func() (*hizov1.LoginResponse, error) {
			req := s.secretID(0)
			must(s.Client().Auth().LoginWorkload(ctx, req))
			req.ReplaceToken = true
			return func() (*hizov1.LoginResponse, error) { return s.Client().Auth().LoginWorkload(ctx, req) }
		},
	}
	for _, credential := range jobCredentials {
		calls["Start with a "+credential.name] = func(ctx context.Context) func() (*hizov1.LoginResponse, error) {
			req := credential.make(s)
			req.IssueToken = true
			return func() (*hizov1.LoginResponse, error) { return startJob(ctx, s.Client(), req) }
		}
	}
	t.Run("late replace_token of an abandoned request", func(t *testing.T) {
		s.renew(t)
		replace := calls["replace_token"](t.Context())
		var late fsm.Command
		s.intercept(func(_ context.Context, cmd fsm.Command, _ proposeFunc) (fsm.Result, error) {
			late = cmd
			return fsm.Result{Code: fsm.CodeInvalid}, nil
		})
		if _, err := replace(); err == nil {
			t.Fatal("the first request succeeded")
		}
		login := must(replace())
		must(s.Leader().Propose(t.Context(), late))
		if reason := alive(t, s.As(login)); reason != "" {
			t.Errorf("the token of the second request is rejected: %s", reason)
		}
	})
	for name, prepare := range calls {
		t.Run("late first attempt/"+name, func(t *testing.T) {
			s.renew(t)
			call := prepare(t.Context())
			var late fsm.Command
			s.intercept(func(_ context.Context, cmd fsm.Command, _ proposeFunc) (fsm.Result, error) {
				late = cmd
				return fsm.Result{}, errResponseLost
			})
			login := must(call())
			must(s.Leader().Propose(t.Context(), late))
			if reason := alive(t, s.As(login)); reason != "" {
				t.Errorf("the token of the retry is rejected: %s", reason)
			}
		})
	}
}

func TestOnlyFailedLoginsCountAgainstAnAddress(t *testing.T) {
	t.Parallel()
	const failures, logins = 10, 40
	hourly := func(burst int) limit.Rate { return limit.Rate{Every: time.Hour, Burst: burst} }
	s := newStarts(t, apitest.Options{Limits: api.Limits{Rates: ratelimit.Config{
		Anonymous: limit.LimiterConfig{Address: hourly(failures), Total: hourly(4 * failures)}, Logins: hourly(logins),
	}}})
	cl, ctx := s.Client(), t.Context()
	req := jobCredentials[0].make(s)
	for i := 1; i < logins; i++ { // the workload has logged in once already
		if _, err := startJob(ctx, cl, req); err != nil {
			t.Fatalf("start %d: %v", i, err)
		}
	}
	if _, err := startJob(ctx, cl, req); apitest.Reason(err) != hizov1.ReasonRateLimited {
		t.Errorf("a start beyond the limit of its principal: %v", err)
	}

	// Reusing a spent credential is treated as a failed login. So someone who finds a spent
	// credential cannot exhaust its principal's rate limit.
	s.renew(t)
	id := s.secretID(0)
	must(cl.Auth().LoginWorkload(ctx, id))
	for i := range failures + 1 {
		_, err := cl.Auth().LoginWorkload(ctx, id)
		if limited := apitest.Reason(err) == hizov1.ReasonRateLimited; err == nil || limited != (i == failures) {
			t.Errorf("replay %d: %v", i, err)
		}
	}
}

// firstByteOnly is a net.Conn that aborts the TLS handshake as soon as the server has sent
// anything.
type firstByteOnly struct{ net.Conn }

func (c firstByteOnly) Read(p []byte) (int, error) {
	_, _ = c.Conn.Read(p[:1])
	return 0, io.ErrNoProgress
}

// stallJobs opens n connections that send a job's ClientHello and nothing more. The server's queue
// admits one job at a time, so each connection blocks the queue for half a second.
func stallJobs(t *testing.T, addr string, n int) {
	for range n {
		conn := must(net.Dial("tcp", addr))
		t.Cleanup(func() { _ = conn.Close() })
		config := &tls.Config{ServerName: hizov1.ServerName, NextProtos: []string{hizov1.JobProtocol, "h2"}}
		_ = tls.Client(firstByteOnly{conn}, config).Handshake()
	}
}

func TestJobsWaitInTheQueueAndOperatorsDoNot_Slow(t *testing.T) {
	t.Parallel()
	s := newStarts(t, apitest.Options{Limits: api.Limits{Turns: 1}})
	leader, ctx := s.Addr(s.Leader().ID), t.Context()
	reqs := []*hizov1.StartRequest{jobCredentials[3].make(s), jobCredentials[3].make(s)}
	reqs[1].IssueToken = true // this job uses gRPC
	// The stalled connections make the jobs wait for longer than any client or handshake timeout.
	stallJobs(t, leader, 16)
	var jobs sync.WaitGroup
	var started atomic.Int32
	for _, req := range reqs {
		jobs.Go(func() {
			var dials atomic.Int32
			cl := must(client.New(client.Config{
				Addrs: []string{leader}, CA: s.CA, Timeout: 5 * time.Second, QueueTimeout: time.Minute,
				Dial: func(ctx context.Context, addr string) (net.Conn, error) {
					dials.Add(1)
					return new(net.Dialer).DialContext(ctx, "tcp", addr)
				},
			}))
			defer cl.Close()
			if _, err := startJob(ctx, cl, req); err != nil || dials.Load() != 1 {
				t.Errorf("the job made %d connections, and got the error %v", dials.Load(), err)
			}
			started.Add(1)
		})
	}
	if reason := alive(t, s.Login("alice")); reason != "" || started.Load() != 0 {
		t.Errorf("the operator got %q, after %d jobs had left the queue", reason, started.Load())
	}
	jobs.Wait()
}

func TestJobLeavesANodeThatHangsWhileItIsQueued(t *testing.T) {
	t.Parallel()
	s := newStarts(t, apitest.Options{})
	hung := must(net.Listen("tcp", "127.0.0.1:0"))
	defer hung.Close()
	go func() {
		for conn, err := hung.Accept(); err == nil; conn, err = hung.Accept() {
			_, _ = io.WriteString(conn, hizov1.QueueNotice)
			defer conn.Close()
		}
	}()
	for _, overGRPC := range []bool{false, true} {
		// All of this client's timeouts are longer than the test. So it can fail over only by
		// noticing that the hung node sends no queue notices.
		cl := must(client.New(client.Config{
			Addrs: append([]string{hung.Addr().String()}, s.Addrs()...), CA: s.CA,
			Timeout: time.Hour, ConnectTimeout: time.Hour, QueueTimeout: time.Hour,
		}))
		defer cl.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		req := jobCredentials[3].make(s)
		req.IssueToken = overGRPC
		if _, err := startJob(ctx, cl, req); err != nil {
			t.Errorf("over gRPC %t: %v", overGRPC, err)
		}
	}
}
