package api_test

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/client"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/crypto/seal"
	"github.com/hizo/hizo/crypto/seal/software"
	"github.com/hizo/hizo/transport"
)

// slowTokens simulates small USB HSMs: software seals that perform one slow operation at a time.
type slowTokens struct {
	takes time.Duration
	calls atomic.Int64 // total signatures, wraps, unwraps and health checks on all HSMs
}

func (all *slowTokens) open(t testing.TB, dir, _ string) seal.Seal {
	s, err := software.Open(filepath.Join(dir, "seal"))
	if err != nil {
		t.Fatal(err)
	}
	return &slowToken{Seal: s, all: all}
}

type slowToken struct {
	seal.Seal
	all *slowTokens
	mu  sync.Mutex
}

func (s *slowToken) work() seal.Seal {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all.calls.Add(1)
	time.Sleep(s.all.takes)
	return s.Seal
}

func (s *slowToken) Identity() crypto.Signer           { return s }
func (s *slowToken) Public() crypto.PublicKey          { return s.Seal.Identity().Public() }
func (s *slowToken) Healthy(ctx context.Context) error { return s.work().Healthy(ctx) }

func (s *slowToken) Sign(rand io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return s.work().Identity().Sign(rand, digest, opts)
}

func (s *slowToken) Wrap(ctx context.Context, h seal.Handle, b, aad []byte) ([]byte, error) {
	return s.work().Wrap(ctx, h, b, aad)
}

func (s *slowToken) Unwrap(ctx context.Context, h seal.Handle, b, aad []byte) ([]byte, error) {
	return s.work().Unwrap(ctx, h, b, aad)
}

// servedKey verifies a node's client-facing TLS certificate, and returns the fingerprint of its
// key.
func servedKey(t *testing.T, c *apitest.Cluster, n *clustertest.Node) [32]byte {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.CA)
	conn, err := tls.Dial("tcp", c.Addr(n.ID), &tls.Config{
		RootCAs: roots, ServerName: hizov1.ServerName, NextProtos: []string{"h2"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return transport.Fingerprint(conn.ConnectionState().PeerCertificates[0].PublicKey)
}

// knock performs a TLS handshake on a node's peer port, using a client key that the node does not
// know. It waits for the response, and returns the fingerprint of the node's key.
func knock(t *testing.T, n *clustertest.Node, protos ...string) [32]byte {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	own := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	conn, err := tls.Dial("tcp", n.Addr(), &tls.Config{InsecureSkipVerify: true, NextProtos: protos, Certificates: own})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = conn.Read(make([]byte, 1))
	return transport.Fingerprint(conn.ConnectionState().PeerCertificates[0].PublicKey)
}

func TestUnauthenticatedClientsCauseNoHSMWork(t *testing.T) {
	t.Parallel()
	tokens := &slowTokens{}
	c := apitest.Start(t, apitest.Options{Options: clustertest.Options{Nodes: 1, OpenSeal: tokens.open}})
	n, fresh := c.Nodes[0], c.Add()
	for _, state := range []string{"unsealed", "sealed"} {
		for name, visit := range map[string]func(){
			"client port":           func() { servedKey(t, c, n) },
			"as a peer":             func() { knock(t, n, "hizo-peer/1") },
			"as a Raft peer":        func() { knock(t, n, "hizo-raft/1") },
			"as a joiner":           func() { knock(t, n, "hizo-join/1") },
			"an uninitialized node": func() { knock(t, fresh, "hizo-join/1") },
			"status and health": func() {
				cl, err := client.New(client.Config{Addrs: []string{c.Addr(n.ID)}, CA: c.CA})
				if err != nil {
					t.Fatal(err)
				}
				defer cl.Close()
				if _, err := cl.Cluster().Status(t.Context(), &hizov1.StatusRequest{}); err != nil {
					t.Error(err)
				}
				if _, err := grpc_health_v1.NewHealthClient(cl).Check(t.Context(),
					&grpc_health_v1.HealthCheckRequest{}); err != nil {
					t.Error(err)
				}
			},
		} {
			// The leader also uses its HSM in the background: for a health check once a second, and
			// occasionally to sign a checkpoint. To exclude those calls, discount one HSM call per
			// full second, and use the round with the fewest calls.
			least := int64(1 << 20)
			for round := 0; round < 16 && least > 0; round++ {
				start := time.Now()
				tokens.calls.Store(0)
				for range 5 {
					visit()
				}
				least = min(least, tokens.calls.Load()-int64(time.Since(start)/time.Second))
			}
			if least > 0 {
				t.Errorf("%s, %s: 5 visits caused %d calls of the token", state, name, least)
			}
		}
		c.Stop(n)
		c.Restart(n)
	}
}

// The client-facing TLS key is held in memory. It survives restarts, is rotated with the
// certificate, and is replaced if it is lost.
func TestServingKeyThroughItsLife(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{})
	n := c.Nodes[1]
	seen := [][32]byte{n.Key()}
	awaitNew := func(why string) [32]byte {
		t.Helper()
		c.Await("a new key "+why, func() bool {
			cert, err := n.Keys().ClientCertificate()
			return err == nil && !slices.Contains(seen, transport.Fingerprint(cert.PrivateKey.(crypto.Signer).Public()))
		})
		seen = append(seen, servedKey(t, c, n))
		return seen[len(seen)-1]
	}
	awaitNew("after the join")
	if knock(t, n, "hizo-peer/1") == n.Key() {
		t.Error("the peer port responds with the identity key")
	}
	c.AwaitReady()
	issued := time.Now().Unix() // certificate times have a resolution of one second
	c.Await("another second", func() bool { return time.Now().Unix() > issued })
	if _, err := c.Engineer.Keys().Rotate(t.Context(), &hizov1.RotateRequest{Subject: "certificates"}); err != nil {
		t.Fatal(err)
	}
	key := awaitNew("with a new certificate")

	for _, each := range c.Nodes {
		c.Stop(each)
	}
	c.Restart(n)
	if servedKey(t, c, n) != key || !n.Status().Sealed {
		t.Error("the sealed node does not respond with its key")
	}
	if err := os.WriteFile(filepath.Join(n.Dir, "data", "serving-keys"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Restart(n)
	if servedKey(t, c, n) != n.Key() {
		t.Error("without its file, the node does not respond with its identity key")
	}
	c.Restart(c.Nodes[0])
	c.Restart(c.Nodes[2])
	awaitNew("after the loss")
}

// A follower whose clock is years ahead sees every certificate as due for renewal, but must rotate
// its key only once.
func TestWrongClockRotatesTheServingKeyOnce(t *testing.T) {
	t.Parallel()
	clock := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{
		StableLeader: true,
		Options:      clustertest.Options{Clocks: map[string]*clustertest.Clock{"n3": clock}},
	})
	keys := c.Nodes[2].Keys()
	seen := map[[32]byte]bool{keys.ServingKey(): true}
	clock.Advance(3 * 365 * 24 * time.Hour)
	began := time.Now()
	c.Await("some rounds of the leader", func() bool {
		seen[keys.ServingKey()] = true
		return len(seen) > 1 && time.Since(began) > 3*time.Second
	})
	if len(seen) != 2 {
		t.Errorf("the node has made %d new keys", len(seen)-1)
	}
}

func TestInitSaysThatTheHSMFailed(t *testing.T) {
	t.Parallel()
	n := clustertest.New(t, clustertest.Options{Nodes: 1}).Nodes[0]
	_, addr := serve(t, n, "token")
	keyHolder, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Seal.Close(); err != nil {
		t.Fatal(err)
	}
	_, err = hizov1.NewClusterServiceClient(raw(t, addr)).Init(t.Context(),
		&hizov1.InitRequest{
			BootstrapToken: "token", KeyHolders: []string{keyHolder.Recipient().String()}, Threshold: 1,
		})
	if err == nil || !strings.Contains(err.Error(), seal.ErrClosed.Error()) || n.Initialized() {
		t.Errorf("init: %v", err)
	}
}

func TestFollowerLearnsOfLogins(t *testing.T) {
	t.Parallel()
	c := apitest.Start(t, apitest.Options{
		StableLeader: true, Configure: func(c *api.Config) { c.Limits.Credit = 40 * time.Millisecond },
	})
	guesser, user := &net.Dialer{
		LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 8)},
	}, &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}
	login := func(from *net.Dialer, password string) error {
		cl, err := client.New(client.Config{Addrs: []string{c.Addr(c.Leader().ID)}, CA: c.CA,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				return from.DialContext(ctx, "tcp", addr)
			}})
		if err != nil {
			return err
		}
		defer cl.Close()
		_, err = cl.Auth().Login(t.Context(), &hizov1.LoginRequest{User: "alice", Password: []byte(password)})
		return err
	}
	if wrong, right := login(guesser, "not the password"), login(user,
		apitest.Password); apitest.Reason(wrong) != hizov1.ReasonUnauthenticated || right != nil {
		t.Fatal(wrong, right)
	}
	unlimited := func(from *net.Dialer) bool {
		for range 100 {
			conn, err := tls.DialWithDialer(from, "tcp", c.Addr("n3"), &tls.Config{
				InsecureSkipVerify: true, NextProtos: []string{"h2"},
			})
			if err != nil {
				return false
			}
			conn.Close()
		}
		return true
	}
	c.Await("the follower to lift the budget", func() bool { return unlimited(user) })
	if unlimited(guesser) {
		t.Error("a failed login has lifted the budget")
	}
}

// newClient is a function that runs one short-lived client: it connects, makes a call and closes. i
// is the client's index.
type newClient func(ctx context.Context, c *apitest.Cluster, i int) error

// withToken is a client that already has a token, and knows one node's address.
func withToken(ctx context.Context, c *apitest.Cluster, i int) error {
	cl, err := client.New(client.Config{Addrs: c.Addrs()[i%3:][:1], CA: c.CA, Token: client.Token(c.Engineer.Token)})
	if err != nil {
		return err
	}
	defer cl.Close()
	_, err = cl.Vaults().ListVaults(ctx, &hizov1.ListVaultsRequest{})
	return err
}

// withLogin is a client that knows only one follower's address, and only logs in. That follower
// therefore never sees a token from the client.
func withLogin(ctx context.Context, c *apitest.Cluster, _ int) error {
	cl, err := client.New(client.Config{Addrs: c.Addrs()[2:], CA: c.CA})
	if err != nil {
		return err
	}
	defer cl.Close()
	_, err = cl.Auth().Login(ctx, &hizov1.LoginRequest{User: "alice", Password: []byte(apitest.Password)})
	return err
}

// newClients starts a cluster, and runs `count` short-lived clients from one IP address. At most
// eight run at a time, and their starts are at least `pause` apart. Each client makes one call.
// newClients returns the clients' sorted latencies and the total time.
func newClients(
	t testing.TB, tokens *slowTokens, count int, pause time.Duration, call newClient,
) (each []time.Duration, all time.Duration) {
	c := apitest.Start(t, apitest.Options{StableLeader: true, Options: clustertest.Options{OpenSeal: tokens.open}})
	each = make([]time.Duration, count)
	tokens.calls.Store(0)
	began := time.Now()
	var next atomic.Int64
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for i := int(next.Add(1) - 1); i < count; i = int(next.Add(1) - 1) {
				time.Sleep(time.Until(began.Add(time.Duration(i) * pause)))
				start := time.Now()
				if err := call(t.Context(), c, i); err != nil {
					t.Errorf("client %d: %v", i, err)
					return
				}
				each[i] = time.Since(start)
			}
		})
	}
	wg.Wait()
	slices.Sort(each)
	return each, time.Since(began)
}

// All clients are redirected to the leader. Their total CPU cost is twice the leader's burst budget
// for a network with no recent login.
func TestThousandConnectionsAMinuteOnSlowTokens_Slow(t *testing.T) {
	t.Parallel()
	tokens := &slowTokens{takes: 100 * time.Millisecond}
	_, took := newClients(t, tokens, 1000, 0, withToken)
	if calls := tokens.calls.Load(); took > time.Minute || calls > 300 {
		t.Errorf("1,000 new clients took %v and %d calls of the tokens", took, calls)
	}
}

// BenchmarkTokens is run by `make bench-tokens`.
func BenchmarkTokens(b *testing.B) {
	run := func(name string, perSecond, count int, pause time.Duration, call newClient) {
		b.Run(fmt.Sprintf("%s/token=%d", name, perSecond), func(b *testing.B) {
			tokens := &slowTokens{takes: time.Second / time.Duration(perSecond)}
			each, took := newClients(b, tokens, count, pause, call)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(count)/took.Minutes(), "clients/min")
			b.ReportMetric(each[count/2].Seconds()*1000, "p50-ms")
			b.ReportMetric(each[count*99/100].Seconds()*1000, "p99-ms")
			b.ReportMetric(float64(tokens.calls.Load()), "token-calls")
		})
	}
	for _, perSecond := range []int{10000, 100, 10} {
		run("at-once", perSecond, 2000, 0, withToken)
	}
	run("steady", 10, 2400, 50*time.Millisecond, withToken)
	run("logins", 10, 2400, 50*time.Millisecond, withLogin)
}
