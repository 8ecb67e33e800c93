package isolation

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/auth/issuer/issuertest"
	"github.com/hizo/hizo/api/encryptedvar"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/hybrid"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/transport/limit"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	m.Run()
}

// simulate runs a test in simulated time.
func simulate(t *testing.T, test func(t *testing.T, idp *issuertest.Provider)) {
	t.Parallel()
	idp := issuertest.NewProvider(t) // a real listener would keep simulated time from advancing
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of closed connections run out
		test(t, idp)
	})
}

// settle waits for rotations and revocations to finish. It returns at the start of a second, so
// that the next calls to the two clusters get the same timestamps.
func settle() {
	time.Sleep(time.Until(time.Now().Add(1500 * time.Millisecond).Truncate(time.Second)))
	synctest.Wait()
}

// settleAfter is like settle, but usually skips the sleep if request r starts no background work.
// Even a simulated sleep costs CPU time, because the nodes' timers fire.
func settleAfter(r row) {
	if background.MatchString(r.method) || time.Now().Nanosecond() > 5e8 {
		settle()
	}
	synctest.Wait()
}

var background = regexp.MustCompile(
	`RotationService/(Run|Reset|Set)|LeaseService/(Revoke|DeleteRole)|Stop|RevokeTokens|Logout|KeyService/Rotate`)

// role is a kind of caller.
type role string

// The kinds of caller that belong to a team. The last three have no token.
const (
	lead        role = "lead"   // SecurityEngineer of the team's vault
	owner       role = "owner"  // PipelineOwner
	writer      role = "writer" // Writer
	job         role = "job"    // a workload that runs the pipeline p
	runner      role = "runner" // a user who has no role, and may run the pipeline p
	anonymous   role = "anonymous"
	certificate role = "certificate" // has a client certificate of the workload idle
	svid        role = "svid"        // has an X.509-SVID
)

// The callers that belong to no team.
const (
	admin   role = "admin" // cluster-wide SecurityEngineer, Operator and Auditor
	auditor role = "auditor"
	browser role = "browser" // the web UI, with the token in the variable Session, if any
)

var members = []role{lead, owner, writer, job, runner}

// valuePrefix starts every stored value.
const valuePrefix = "classified-"

// lab is a cluster with the delegated vaults team-a, team-b and team-c.
type lab struct {
	*apitest.Cluster
	t       *testing.T
	idp     *issuertest.Provider
	spiffe  *issuertest.TrustDomain
	network *clustertest.MemoryNetwork
	conn    *grpc.ClientConn
	http    *http.Client
	servers *servers
	vars    map[string]string // variables of requests that are the same for all teams
	tokens  map[string]string // by user or workload
	a, b    *team
}

// team is a vault with its callers.
type team struct {
	*lab
	vault string
	own   map[string]string // the team's variables; see row.request
	certs map[role]*grpc.ClientConn
}

// startLab starts a cluster whose vaults are empty. The optional function changes its options.
func startLab(t *testing.T, idp *issuertest.Provider, change func(*apitest.Options)) *lab {
	l := &lab{
		t: t, idp: idp, spiffe: issuertest.NewTrustDomain(t, "example.org"), network: &clustertest.MemoryNetwork{},
		servers: &servers{calls: map[string][]string{}, hung: map[string]chan struct{}{}}, tokens: map[string]string{},
	}
	rotations := rotate.New(rotate.Config{Targets: map[string]target.Target{"postgresql": l.servers}})
	opts := apitest.Options{
		Options: clustertest.Options{
			Nodes: 1, Network: l.network, Loopback: clustertest.MemoryHost, Development: true,
			LeaderTasks: func(string) []cluster.LeaderTask { return []cluster.LeaderTask{rotations.RunLeaderTask} },
		},
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{
				Users: map[string]target.Users{"postgresql": l.servers}, MinInterval: 10 * time.Millisecond,
			})
		},
		Configure: func(c *api.Config) { c.Rotations = rotations },
		// Denials above the rate limit are logged later, by a timer that differs between two clusters.
		Limits: api.Limits{Rates: ratelimit.Config{Denials: limit.Rate{Every: 1, Burst: 1 << 20}}},
	}
	if change != nil {
		change(&opts)
	}
	l.Cluster = apitest.Start(t, opts)
	l.conn, l.tokens[string(admin)] = l.dial(), l.Engineer.Token
	l.http = &http.Client{Transport: &http.Transport{
		TLSClientConfig: l.tlsConfig(),
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			return l.network.Dial(ctx, addr)
		},
	}}
	t.Cleanup(l.http.CloseIdleConnections)
	l.vars = map[string]string{
		"Password": apitest.Password, "ClientKey": string(apitest.ClientKey()),
		"ExecutionKey": string(must(hybrid.NewKey()).Public()), "Issuer": idp.URL, "JWKS": string(idp.JWKS()),
		"Bundle": string(l.spiffe.Bundle()), "Before": "0",
	}
	l.a, l.b = l.newTeam("team-a", "10.0.0.1"), l.newTeam("team-b", "10.0.0.2")
	return l
}

func (l *lab) newTeam(vault, host string) *team {
	now := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).Unix() // the start of simulated time
	return &team{lab: l, vault: vault, certs: map[role]*grpc.ClientConn{}, own: map[string]string{
		"v": vault, "host": host, "Value": valuePrefix + vault,
		"JWT": l.idp.Sign(map[string]any{
			"iss": l.idp.URL, "aud": "hizo", "sub": vault, "repository": "org/model", "iat": now, "exp": now + 7200,
		}),
	}}
}

func (l *lab) tlsConfig(certs ...tls.Certificate) *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(l.CA)
	return &tls.Config{RootCAs: roots, ServerName: hizov1.ServerName, Certificates: certs}
}

// dial returns a plain gRPC connection, which neither retries calls nor rewrites errors.
func (l *lab) dial(certs ...tls.Certificate) *grpc.ClientConn {
	conn := must(grpc.NewClient("passthrough:///"+l.Addrs()[0], grpc.WithContextDialer(l.network.Dial),
		grpc.WithTransportCredentials(credentials.NewTLS(l.tlsConfig(certs...)))))
	l.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// setUp configures the cluster as its administrator would. The policy that it stores is as
// permissive as possible, so that only the isolation between vaults keeps the teams apart.
func (l *lab) setUp() {
	for _, t := range []*team{l.a, l.b, l.newTeam("team-c", "10.0.0.3")} {
		t.must(admin, "VaultService/CreateVault", `name:"$v"`)
		t.must(admin, "VaultService/Delegate", `name:"$v" quota_percent:25 allow:["$host/32", "audience:$v.example"]`)
	}
	for _, t := range []*team{l.a, l.b} {
		for _, user := range []role{lead, owner, writer, runner} {
			t.must(admin, "IdentityService/CreateUser", `name:"$v-`+string(user)+`" password:"$Password"`)
		}
		t.must(admin, "IdentityService/GrantRole", `role:"SecurityEngineer" name:"$v-lead" vault:"$v"`)
	}
	l.a.must(admin, "IdentityService/CreateUser", `name:"guest" password:"$Password"`)
	l.a.must(admin, "IdentityService/CreateUser", `name:"auditor" password:"$Password"`)
	l.a.must(admin, "IdentityService/GrantRole", `role:"Auditor" name:"auditor"`)
	var everything strings.Builder
	for _, scope := range []string{"", `in Hizo::Vault::"team-a"`, `in Hizo::Vault::"team-b"`} {
		everything.WriteString(`permit (principal, action in [` +
			`Hizo::Action::"inject", Hizo::Action::"lease", Hizo::Action::"connect", Hizo::Action::"list", ` +
			`Hizo::Action::"versions", Hizo::Action::"watch", Hizo::Action::"consume", Hizo::Action::"consumer.list", ` +
			`Hizo::Action::"delete", Hizo::Action::"destroy"], resource ` + scope + `);`)
	}
	l.a.must(admin, "PolicyService/PutPolicy", `name:"everything" text:'`+everything.String()+`'`)
	l.a.must(admin, "IssuerService/PutIssuer", `issuer{name:"ci" url:"$Issuer" keys:"$JWKS" audiences:"hizo"}`)
	l.a.must(admin, "IssuerService/PutIssuer",
		`issuer{name:"mesh" kind:"spiffe" url:"spiffe://example.org" keys:"$Bundle"}`)
}

// setUpIDTokens configures the ID token provider and publishes its key. It is separate from setUp
// because generating the RSA key is slow.
func (l *lab) setUpIDTokens() {
	l.a.must(admin, "IDTokenService/PutIDProvider", `url:"https://id.example"`)
	l.vars["IDKey"] = l.a.must(admin, "IDTokenService/PublishIDKeys", ``).field("keys.id")
	l.a.must(admin, "IDTokenService/PublishIDKeys", `written:"$IDKey"`)
}

// populate fills the team's vault with one object of each kind. Both teams use the same names.
func (t *team) populate() {
	for _, step := range [][2]string{
		{"IdentityService/GrantRole", `role:"PipelineOwner" name:"$v-owner" vault:"$v"`},
		{"IdentityService/GrantRole", `role:"Writer" name:"$v-writer" vault:"$v"`},
		{"SecretService/Put", `vault:"$v" path:"db" ` + login},
		{"SecretService/Put", `vault:"$v" path:"key" ` + login},
		{"SecretService/Put", `vault:"$v" path:"root" ` + login},
		{"RotationService/Set", `vault:"$v" path:"key" ` + rotation},
		{"LeaseService/PutRole", `vault:"$v" name:"db" ` + leaseRole},
		{"UpstreamService/PutUpstream", `vault:"$v" name:"db" secret:"$v/db" ` + upstream},
		{"IdentityService/CreateWorkload", `name:"$v/job"`},
		{"IdentityService/CreateWorkload", `name:"$v/idle"`},
		{"IssuerService/PutBinding", `binding{name:"$v/job" issuer:"ci" workload:"$v/job" carry:"repository"
			match{name:"sub" value:"$v"}}`},
		{"PipelineService/CreatePipeline", `vault:"$v" name:"p" identities:"$v/job"`},
		{"PipelineService/SetUsers", `vault:"$v" name:"p" users:"$v-runner"`},
		{"PipelineService/SetVariables", `vault:"$v" name:"p" set{name:"DB" reference:"hizo://$v/db#password"}
			set{name:"KEY" reference:"hizo://$v/key#password"} set{name:"LEASE" reference:"hizo-lease://$v/db#password"}
			set{name:"PROXY" reference:"hizo-connect://$v/db"} set{name:"TOKEN"}`},
	} {
		t.must(lead, step[0], step[1])
	}
	t.own["encrypted"], t.own["spare"] = t.encrypt("TOKEN"), t.encrypt("TOKEN")
	t.own["lease"] = t.must(job, "LeaseService/Issue", `vault:"$v" role:"db" `+execution).field("lease.id")
	t.must(job, "WatchService/RegisterConsumer", `id:"first" ttl_seconds:3600 uses{vault:"$v" path:"db" version:1}`)
	for _, who := range members {
		t.token(who)
	}
}

// encrypt encrypts the team's secret value for the given variable of the pipeline named "p", and
// returns the ciphertext.
func (t *team) encrypt(variable string) string {
	file := t.must(lead, "PipelineService/GetPipelineKey", `vault:"$v" name:"p"`).field("file")
	key := must(encryptedvar.ParseKey([]byte(file)))
	return must(encryptedvar.New(key.Public, key.Target(variable), time.Now().Unix()+86400,
		secret.New([]byte(t.own["Value"])))).Text()
}

// newCSR stores a new certificate signing request in the request variable $CSR, and returns its
// private key.
func (t *team) newCSR() *ecdsa.PrivateKey {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	t.own["CSR"] = string(must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)))
	return key
}

// connectWithCertificates gives each kind of credential to the workload named "idle", and opens
// connections that use its certificates.
func (t *team) connectWithCertificates() {
	key := t.newCSR()
	block, _ := pem.Decode([]byte(
		t.must(lead, "IdentityService/IssueCertificate", `principal:"workload/$v/idle" csr:"$CSR"`).field("chain_pem")))
	t.certs[certificate] = t.dial(tls.Certificate{Certificate: [][]byte{block.Bytes}, PrivateKey: key})
	t.must(lead, "IssuerService/PutBinding",
		`binding{name:"$v/mesh" issuer:"mesh" workload:"idle" match{name:"sub" value:"spiffe://example.org/$v"}}`)
	t.certs[svid] = t.dial(t.spiffe.SVID("/"+t.vault, time.Hour, nil))
}

// startPair starts two identically configured clusters. The cluster `full` has the objects of both
// teams. The cluster `bare` has only the objects of the team that `observer` selects.
func startPair(t *testing.T, idp *issuertest.Provider, observer func(*lab) *team, change func(*apitest.Options)) (
	full, bare *lab,
) {
	full, bare = startLab(t, idp, change), startLab(t, idp, change)
	settle()
	for _, l := range []*lab{full, bare} {
		l.setUp()
		l.setUpIDTokens()
	}
	settle()
	for _, t := range []*team{full.a, full.b, observer(bare)} {
		t.populate()
		t.must(lead, "IDTokenService/SetIDAudience", `vault:"$v" pipeline:"p" audience:"$v.example"`)
		t.servers.take(t.own["host"])
	}
	settle()
	return full, bare
}

// servers is a fake for the database servers of all teams. It implements target.Target and
// target.Users, and records the calls that it receives.
type servers struct {
	mu    sync.Mutex
	calls map[string][]string      // by host
	hung  map[string]chan struct{} // by host; calls to the host wait until the channel is closed
}

// hang makes the calls to a host wait until `resume` is called.
func (s *servers) hang(host string) (resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	hung := make(chan struct{})
	s.hung[host] = hung
	return sync.OnceFunc(func() { close(hung) })
}

func (s *servers) record(config map[string]string, step string, values ...target.Value) error {
	for _, value := range values {
		for _, field := range slices.Sorted(maps.Keys(value)) {
			step += fmt.Sprintf(" %s=%s", field, value[field].Reveal())
		}
	}
	s.mu.Lock()
	s.calls[config["host"]] = append(s.calls[config["host"]], step)
	hung := s.hung[config["host"]]
	s.mu.Unlock()
	if hung != nil {
		<-hung
	}
	return nil
}

// take returns the sorted list of calls that a host has received, and clears that list.
func (s *servers) take(host string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer delete(s.calls, host)
	return slices.Sorted(slices.Values(s.calls[host]))
}

func (s *servers) rotate(step string, a target.Attempt) error {
	return s.record(a.Config, step+" "+a.Vault+"/"+a.Path, a.Admin, a.Old, a.New)
}

func (s *servers) Stage(_ context.Context, a target.Attempt) (target.Value, error) {
	return target.Value{
		"username": secret.New([]byte("app")), "password": secret.New(fmt.Appendf(nil, "%s+", a.Old["password"].Reveal())),
	}, s.rotate("stage", a)
}

func (s *servers) DryRun(_ context.Context, a target.Attempt) (r target.Report) {
	r.Check(s.rotate("dry run", a), "the server is reachable")
	return r
}

// Destinations returns the addresses that must be on the vault's allowlist.
func (s *servers) Destinations(config map[string]string) []string {
	return []string{config["host"] + ":5432"}
}

func (s *servers) Check(map[string]string) error                    { return nil }
func (s *servers) Apply(_ context.Context, a target.Attempt) error  { return s.rotate("apply", a) }
func (s *servers) Verify(_ context.Context, a target.Attempt) error { return s.rotate("verify", a) }
func (s *servers) Retire(_ context.Context, a target.Attempt) error { return s.rotate("retire", a) }
func (s *servers) Fence(_ context.Context, a target.Attempt) error  { return s.rotate("fence", a) }

func (s *servers) Create(_ context.Context, u target.User) error {
	return s.record(u.Config, "create", u.Admin)
}

func (s *servers) Renew(_ context.Context, u target.User) error {
	return s.record(u.Config, "renew", u.Admin)
}

func (s *servers) Drop(_ context.Context, u target.User) error {
	return s.record(u.Config, "drop", u.Admin)
}
