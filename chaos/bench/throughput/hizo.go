package throughput

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/hizo/hizo/api/hizov1"
	"github.com/hizo/hizo/chaos/bench/internal/baseline"
	"github.com/hizo/hizo/chaos/bench/internal/harness"
	"github.com/hizo/hizo/chaos/testbed"
)

// hizoCluster is a Hizo cluster with gRPC connections to its leader.
type hizoCluster struct {
	system
	cluster *testbed.Cluster
	conns   []*grpc.ClientConn
	secrets []hizov1.SecretServiceClient
	token   string
	value   []byte
	keys    int
}

func startHizo(ctx context.Context, name, program, dir string, o options) (_ *hizoCluster, err error) {
	o.Hizod, o.Dir = program, dir
	c, err := testbed.Launch(ctx, o.Config)
	if err != nil {
		return nil, err
	}
	h := &hizoCluster{cluster: c, token: c.Token(), value: bytes.Repeat([]byte("v"), o.valueSize), keys: o.keys}
	defer func() {
		if err != nil {
			h.Close()
		}
	}()
	leader, err := c.AwaitLeader(ctx)
	if err != nil {
		return nil, err
	}
	status, err := c.Status(ctx, leader)
	if err != nil {
		return nil, err
	}
	var pids []int
	for _, n := range c.Nodes {
		pids = append(pids, n.PID())
	}
	h.system = system{
		name: name, version: fmt.Sprintf("%s (%s, %s)", name, harness.CommitOf(program), status.GetSealKind()),
		put: h.put, read: h.reveal, pids: leaderFirst(pids, leader.Number-1),
	}
	if name != hizoBefore {
		h.http = h.httpOperations(leader.ClientAddr(), c.CA)
	}
	creds := credentials.NewTLS(&tls.Config{
		RootCAs: baseline.Pool(c.CA), ServerName: hizov1.ServerName, MinVersion: tls.VersionTLS13,
	})
	for range connections {
		conn, err := grpc.NewClient("passthrough:///"+leader.ClientAddr(), grpc.WithTransportCredentials(creds))
		if err != nil {
			return nil, err
		}
		h.conns = append(h.conns, conn)
		h.secrets = append(h.secrets, hizov1.NewSecretServiceClient(conn))
	}
	if _, err := hizov1.NewVaultServiceClient(h.conns[0]).CreateVault(h.mutation(ctx),
		&hizov1.CreateVaultRequest{Name: "bench"}); err != nil {
		return nil, err
	}
	for i := range o.keys {
		if err := h.put(ctx, i, 0); err != nil {
			return nil, err
		}
	}
	return h, nil
}

func (h *hizoCluster) auth(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+h.token)
}

func (h *hizoCluster) mutation(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(h.auth(ctx), hizov1.MetaRequestID, uuid.Must(uuid.NewV7()).String())
}

func (h *hizoCluster) put(ctx context.Context, client, i int) error {
	_, err := h.secrets[client%connections].Put(h.mutation(ctx), &hizov1.PutRequest{
		Vault: "bench", Path: keyName(client, i, h.keys), Fields: map[string][]byte{"value": h.value}})
	return err
}

func (h *hizoCluster) reveal(ctx context.Context, client, i int) error {
	r, err := h.secrets[client%connections].Reveal(h.auth(ctx), &hizov1.RevealRequest{
		Vault: "bench", Path: keyName(client, i, h.keys), Field: "value"})
	if err == nil && len(r.Fields["value"]) != len(h.value) {
		return fmt.Errorf("revealed %d bytes", len(r.Fields["value"]))
	}
	return err
}

func (h *hizoCluster) Close() {
	for _, c := range h.conns {
		c.Close()
	}
	h.cluster.Close()
}
