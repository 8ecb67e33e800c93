// Package outage_test checks that a cluster keeps serving while a dependency of all its nodes hangs
// or rejects requests. docs/operate/outages.md lists these dependencies.
package outage_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/chaos/probe"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// mode is the way in which a dependency fails.
type mode string

const (
	hangs   mode = "hangs"
	refuses mode = "refuses"
)

// fault is a switch that makes a dependency fail. With the zero value, the dependency works
// normally.
type fault struct {
	current atomic.Pointer[outage]
	hits    atomic.Int64 // calls that have met an outage
	hanging atomic.Int64 // calls that hang now
}

type outage struct {
	mode mode
	over chan struct{}
}

func (f *fault) begin(m mode) { f.replace(&outage{m, make(chan struct{})}) }
func (f *fault) end()         { f.replace(nil) }

func (f *fault) replace(next *outage) {
	if old := f.current.Swap(next); old != nil {
		close(old.over)
	}
}

// fails reports whether a call to the dependency fails. If the dependency hangs, fails first waits
// until ctx is done or the outage is over.
func (f *fault) fails(ctx context.Context) bool {
	o := f.current.Load()
	if o == nil {
		return false
	}
	f.hits.Add(1)
	if o.mode == hangs {
		f.hanging.Add(1)
		defer f.hanging.Add(-1)
		select {
		case <-ctx.Done():
		case <-o.over:
		}
	}
	return true
}

// openSeal returns a software seal that fails while the fault is active. Unlike a real seal, it has
// no timeout of its own.
func (f *fault) openSeal(_ testing.TB, dir, _ string) seal.Seal {
	return probe.Guard(must(software.Open(filepath.Join(dir, "seal"))), func(ctx context.Context) error {
		if f.fails(ctx) {
			return seal.ErrDevice
		}
		return nil
	})
}

// network is an in-memory network whose DNS lookups can be made to fail.
type network struct {
	clustertest.MemoryNetwork
	dns fault
}

const hostIP = clustertest.MemoryHost

func (n *network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if host, _, _ := net.SplitHostPort(addr); host != hostIP && n.dns.fails(ctx) {
		return nil, &net.DNSError{Name: host, Err: "server misbehaving"}
	}
	return n.MemoryNetwork.Dial(ctx, addr)
}

// lab is a cluster with a user, a user's certificate, and a pipeline whose jobs log in by JWT.
type lab struct {
	*apitest.Cluster
	net  *network
	idp  *issuertest.Issuer
	cert tls.Certificate
}

// start starts a test cluster on an in-memory network. If `fetch` is true, the cluster fetches the
// issuer's keys from idp. Otherwise the keys are stored in the cluster.
func start(t *testing.T, opts apitest.Options, idp *issuertest.Issuer, fetch bool) *lab {
	l, ctx := &lab{net: &network{}, idp: idp}, t.Context()
	opts.Network, opts.Loopback, opts.Splice = l.net, hostIP, true
	l.Cluster = apitest.Start(t, opts)
	l.Vault("ml")
	l.Put("ml", "db", "password", "first")
	l.Workload("ml/train", "")
	must(l.Engineer.Pipelines().CreatePipeline(ctx, &hizov1.CreatePipelineRequest{
		Vault: "ml", Name: "train", Identities: []string{"train"},
	}))
	must(l.Engineer.Pipelines().SetVariables(ctx, &hizov1.SetVariablesRequest{
		Vault: "ml", Name: "train", Set: []*hizov1.PipelineVariable{{Name: "A", Reference: "hizo://ml/db#password"}},
	}))
	l.trust("ci", idp, fetch)
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	block, _ := pem.Decode(must(l.Engineer.Identities().IssueCertificate(ctx, &hizov1.IssueCertificateRequest{
		Principal: "user/alice", Csr: must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)),
	})).GetChainPem())
	l.cert = tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: key}
	return l
}

// trust configures idp as an issuer, and lets jobs with its JWTs log in as the workload "train".
func (l *lab) trust(name string, idp *issuertest.Issuer, fetch bool) {
	issuer := &hizov1.Issuer{Name: name, Url: idp.URL, Keys: idp.JWKS()}
	if fetch {
		issuer.Keys, issuer.Ca, issuer.AllowLocal = nil, idp.CA, true
	}
	must(l.Engineer.Issuers().PutIssuer(l.T.Context(), &hizov1.PutIssuerRequest{Issuer: issuer}))
	must(l.Engineer.Issuers().PutBinding(l.T.Context(), &hizov1.PutBindingRequest{Binding: &hizov1.Binding{
		Name: "ml/" + name, Issuer: name, Workload: "train", Match: []*hizov1.Claim{{Name: "repository", Value: "org/model"}},
	}}))
}

func (l *lab) jwt(idp *issuertest.Issuer) *hizov1.LoginTokenRequest {
	return &hizov1.LoginTokenRequest{
		Token: idp.GitHub(fmt.Sprintf("%s%x", hizov1.AudiencePrefix, l.ID), nil), ClientKey: apitest.ClientKey(),
	}
}

// job is an inject.Injector that logs in with each request.
type job struct {
	*client.Client
	jwt *hizov1.LoginTokenRequest
}

func (j job) Inject(
	ctx context.Context, req *hizov1.InjectRequest, _ ...grpc.CallOption,
) (*hizov1.InjectResponse, error) {
	out, err := j.Secrets().Start(ctx, &hizov1.StartRequest{Login: &hizov1.StartRequest_Jwt{Jwt: j.jwt}, Inject: req})
	return out.GetInject(), err
}

// checkService logs in by password, certificate and JWT, and writes and reads a secret. It does so
// on new connections to each running node. The clients can reach only that node, so a follower has
// to forward them.
func (l *lab) checkService() {
	l.T.Helper()
	for _, n := range l.Running() {
		if err := l.useNode(l.T.Context(), l.Addr(n.ID)); err != nil {
			l.T.Fatalf("through %s: %v", n.ID, err)
		}
	}
}

func (l *lab) useNode(ctx context.Context, addr string) error {
	cfg := client.Config{
		Addrs: []string{addr}, CA: l.CA, Certificate: func() (*tls.Certificate, error) { return &l.cert, nil },
		Dial: func(ctx context.Context, to string) (net.Conn, error) {
			if to != addr {
				return nil, errors.New("this client reaches only one node")
			}
			return l.net.Dial(ctx, to)
		},
	}
	anonymous := must(client.New(cfg))
	defer anonymous.Close()
	if _, err := anonymous.Auth().LoginCertificate(ctx, &hizov1.LoginCertificateRequest{}); err != nil {
		return fmt.Errorf("certificate login: %w", err)
	}
	login, err := anonymous.Auth().Login(ctx, &hizov1.LoginRequest{User: "alice", Password: []byte(apitest.Password)})
	if err != nil {
		return fmt.Errorf("password login: %w", err)
	}
	cfg.Token = client.Token(login.GetToken())
	alice := must(client.New(cfg))
	defer alice.Close()
	value := rand.Text()
	if _, err := alice.Secrets().Put(ctx, &hizov1.PutRequest{
		Vault: "ml", Path: "db", Fields: map[string][]byte{"password": []byte(value)},
	}); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	if _, err := alice.Secrets().Reveal(ctx, &hizov1.RevealRequest{Vault: "ml", Path: "db"}); err != nil {
		return fmt.Errorf("reveal: %w", err)
	}
	got, err := inject.Fetch(ctx, job{anonymous, l.jwt(l.idp)}, inject.Request{Pipeline: true})
	if err != nil {
		return fmt.Errorf("job start: %w", err)
	}
	if len(got.Variables) != 1 || string(got.Variables[0].Value.Reveal()) != value {
		return errors.New("the job did not get the value that was just written")
	}
	return nil
}

// checkShutdown stops all nodes in order, and checks that each one exits. The faults in these tests
// never end by themselves, so a node that waited for its dependency would never exit.
func (l *lab) checkShutdown() {
	l.T.Helper()
	for _, n := range l.Running() {
		var stopped atomic.Bool
		go func() {
			ctx, cancel := context.WithCancel(context.Background())
			cancel() // do not wait for the calls that the test left hanging
			_ = l.Server(n.ID).Shutdown(ctx)
			l.Stop(n)
			stopped.Store(true)
		}()
		l.Await(n.ID+" to stop", stopped.Load)
	}
}
