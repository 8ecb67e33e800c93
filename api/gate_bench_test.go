package api

import (
	"context"
	"net"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/hizo/hizo/api/auth"
	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/api/internal/account"
	"github.com/hizo/hizo/api/ratelimit"
	"github.com/hizo/hizo/api/server"
	authservice "github.com/hizo/hizo/api/service/auth"
	"github.com/hizo/hizo/api/service/secret"
	"github.com/hizo/hizo/api/service/vault"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/fsm"
	"github.com/hizo/hizo/transport/limit"
)

// canned is a Node that caches the result of the first read and returns it for all later reads, so
// that benchmarks measure only the API layer.
type canned struct {
	Node
	result *fsm.Result
}

func (c *canned) Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error) {
	if _, read := cmd.Body.(*fsm.ReadVersions); !read {
		return c.Node.Propose(ctx, cmd)
	}
	if c.result == nil {
		r, err := c.Node.Propose(ctx, cmd)
		if err != nil || r.Code != fsm.CodeOK {
			return r, err
		}
		c.result = &r
	}
	return *c.result, nil
}

// BenchmarkRevealGate measures a reveal without the network and the Raft log: authentication,
// authorization, building the audit record, and decryption.
func BenchmarkRevealGate(b *testing.B) {
	code := auth.NewToken(auth.EnrollmentCode)
	hash := code.Hash()
	c := clustertest.New(b, clustertest.Options{Nodes: 1, Enrollment: hash[:]})
	c.Init()
	cheap := auth.Params{Memory: 64, Time: 1, Threads: 1}
	hasher, err := auth.NewHasher(cheap, 1)
	if err != nil {
		b.Fatal(err)
	}
	var env server.Environment
	s := server.New(server.Config{
		Node: &canned{Node: c.Leader().Node},
		Limits: Limits{Rates: ratelimit.Config{
			Principal: limit.Rate{Every: 1, Burst: 1 << 30},
		}},
		Register: func(_ grpc.ServiceRegistrar, e server.Environment) { env = e },
	})
	defer s.Shutdown(context.Background())
	from := peer.NewContext(b.Context(), &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1234}})
	ctx := func(method, token string) context.Context {
		ctx := grpc.NewContextWithServerTransportStream(from, stream(method))
		return metadata.NewIncomingContext(ctx,
			metadata.Pairs(hizov1.MetaAuthorization, "Bearer "+token, hizov1.MetaRequestID, newID(b)))
	}
	auths := authservice.New(authservice.Config{
		Gate: env.Gate, Passwords: &account.Passwords{Hasher: hasher}, KnownNetworks: env.KnownNetworks,
	})
	login, err := auths.Enroll(ctx(hizov1.AuthService_Enroll_FullMethodName, ""), &hizov1.EnrollRequest{
		Code: code.Reveal(), User: "alice", Password: []byte("correct horse battery"), ClientKey: make([]byte, 32),
	})
	if err != nil {
		b.Fatal(err)
	}
	if _, err := vault.New(vault.Config{Gate: env.Gate}).CreateVault(ctx(hizov1.VaultService_CreateVault_FullMethodName,
		login.GetToken()), &hizov1.CreateVaultRequest{Name: "ml"}); err != nil {
		b.Fatal(err)
	}
	secrets := secret.New(secret.Config{Gate: env.Gate, Limits: env.Limits})
	if _, err := secrets.Put(ctx(hizov1.SecretService_Put_FullMethodName, login.GetToken()), &hizov1.PutRequest{
		Vault: "ml", Path: "db/main", Fields: map[string][]byte{"password": make([]byte, 256)},
	}); err != nil {
		b.Fatal(err)
	}
	call, req := ctx(hizov1.SecretService_Reveal_FullMethodName,
		login.GetToken()), &hizov1.RevealRequest{Vault: "ml", Path: "db/main"}
	b.ReportAllocs()
	for b.Loop() {
		if _, err := secrets.Reveal(call, req); err != nil {
			b.Fatal(err)
		}
	}
}

// stream is a fake gRPC transport stream that only reports its method name.
type stream string

func (s stream) Method() string             { return string(s) }
func (stream) SetHeader(metadata.MD) error  { return nil }
func (stream) SendHeader(metadata.MD) error { return nil }
func (stream) SetTrailer(metadata.MD) error { return nil }

func newID(b *testing.B) string {
	id, err := uuid.NewV7()
	if err != nil {
		b.Fatal(err)
	}
	return id.String()
}
