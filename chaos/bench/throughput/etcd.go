package throughput

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/hizo/hizo/chaos/bench/internal/baseline"
	"github.com/hizo/hizo/chaos/testbed"
	"github.com/hizo/hizo/transport/freeport"
)

// etcdCluster is a cluster of three etcd processes on this machine, with TLS for peers and clients.
type etcdCluster struct {
	system
	procs baseline.Processes
	conns []*grpc.ClientConn // connections to the leader, shared by all clients
	value []byte
	keys  int
}

const connections = 8 // number of gRPC connections to Hizo, and to etcd

func startEtcd(ctx context.Context, dir string, o options) (_ *etcdCluster, err error) {
	version, err := baseline.VersionOf(o.etcd)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return nil, err
	}
	pki, err := baseline.NewPKI(dir)
	if err != nil {
		return nil, err
	}
	e := &etcdCluster{value: bytes.Repeat([]byte("v"), o.valueSize), keys: o.keys}
	defer func() {
		if err != nil {
			e.Close()
		}
	}()
	const nodes = 3
	var clients, peers, initial []string
	for i := range nodes {
		clients = append(clients, freeport.Addr())
		peers = append(peers, freeport.Addr())
		initial = append(initial, fmt.Sprintf("e%d=https://%s", i+1, peers[i]))
	}
	for i := range nodes {
		err := e.procs.Start(filepath.Join(dir, fmt.Sprintf("e%d.log", i+1)), o.etcd,
			"--name", fmt.Sprintf("e%d", i+1), "--data-dir", filepath.Join(dir, fmt.Sprintf("e%d", i+1)),
			"--listen-client-urls", "https://"+clients[i], "--advertise-client-urls", "https://"+clients[i],
			"--listen-peer-urls", "https://"+peers[i], "--initial-advertise-peer-urls", "https://"+peers[i],
			"--initial-cluster", strings.Join(initial, ","), "--initial-cluster-state", "new",
			"--cert-file", pki.Cert, "--key-file", pki.Key, "--trusted-ca-file", pki.CA, "--client-cert-auth",
			"--peer-cert-file", pki.Cert, "--peer-key-file", pki.Key, "--peer-trusted-ca-file", pki.CA,
			"--peer-client-cert-auth",
			"--quota-backend-bytes", "8589934592", "--logger", "zap")
		if err != nil {
			return nil, err
		}
	}
	creds := credentials.NewTLS(pki.Client())
	leader, err := etcdLeader(ctx, clients, creds)
	if err != nil {
		return nil, err
	}
	e.system = system{name: etcdName, version: version, put: e.put, read: e.read, pids: leaderFirst(e.procs.PIDs(),
		slices.Index(clients, leader))}
	for range connections {
		conn, err := grpc.NewClient("passthrough:///"+leader, grpc.WithTransportCredentials(creds))
		if err != nil {
			return nil, err
		}
		e.conns = append(e.conns, conn)
	}
	for i := range o.keys {
		if err := e.put(ctx, i, 0); err != nil {
			return nil, err
		}
	}
	return e, nil
}

// etcdLeader waits for an elected leader and returns its client address. Clients connect directly
// to the leader, as in the Hizo benchmark.
func etcdLeader(
	ctx context.Context, addrs []string, creds credentials.TransportCredentials,
) (found string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	err = testbed.Await(ctx, "etcd has a leader", func(ctx context.Context) error {
		for _, found = range addrs {
			conn, err := grpc.NewClient("passthrough:///"+found, grpc.WithTransportCredentials(creds))
			if err != nil {
				return err
			}
			st, _ := callEtcd(ctx, conn, "Maintenance/Status") // fails while the node is starting
			conn.Close()
			if leader := st.uint(statusLeader); leader != 0 && leader == st.message(statusHeader).uint(headerMemberID) {
				return nil
			}
		}
		return errors.New("no node reports that it is the leader")
	})
	return found, err
}

func (e *etcdCluster) key(client, i int) []byte {
	return []byte("bench/" + keyName(client, i, e.keys))
}

func (e *etcdCluster) put(ctx context.Context, client, i int) error {
	_, err := callEtcd(ctx, e.conns[client%connections], "KV/Put", e.key(client, i), e.value)
	return err
}

// read reads one key. etcd's reads are linearizable by default.
func (e *etcdCluster) read(ctx context.Context, client, i int) error {
	r, err := callEtcd(ctx, e.conns[client%connections], "KV/Range", e.key(client, i))
	if err == nil && r.uint(rangeCount) != 1 {
		return errors.New("key not found")
	}
	return err
}

func (e *etcdCluster) Close() {
	for _, c := range e.conns {
		c.Close()
	}
	e.procs.Kill()
}

// Field numbers in etcd's rpc.proto. The benchmark needs only three calls, so it encodes them
// itself and keeps etcd's module out of go.mod.
const (
	statusHeader   = 1 // StatusResponse.header
	statusLeader   = 4 // StatusResponse.leader
	headerMemberID = 2 // ResponseHeader.member_id
	rangeCount     = 4 // RangeResponse.count
)

// callEtcd calls an etcd RPC and returns the response. The `fields` arguments become the request's
// protobuf fields 1, 2, and so on.
func callEtcd(ctx context.Context, conn *grpc.ClientConn, method string, fields ...[]byte) (wireMessage, error) {
	var encoded []byte
	for i, field := range fields {
		encoded = protowire.AppendBytes(protowire.AppendTag(encoded, protowire.Number(i+1), protowire.BytesType), field)
	}
	var request, response emptypb.Empty // Empty carries arbitrary encoded fields as unknown fields
	request.ProtoReflect().SetUnknown(encoded)
	err := conn.Invoke(ctx, "/etcdserverpb."+method, &request, &response)
	return wireMessage(response.ProtoReflect().GetUnknown()), err
}

// wireMessage is an encoded protobuf message. Its methods return zero for a missing field.
type wireMessage []byte

// field returns the encoded value of a field, without its tag.
func (m wireMessage) field(want protowire.Number) []byte {
	for {
		number, _, size := protowire.ConsumeField(m)
		if size < 0 {
			return nil
		}
		if number == want {
			return m[protowire.SizeTag(number):size]
		}
		m = m[size:]
	}
}

func (m wireMessage) uint(number protowire.Number) uint64 {
	value, _ := protowire.ConsumeVarint(m.field(number))
	return value
}

func (m wireMessage) message(number protowire.Number) wireMessage {
	value, _ := protowire.ConsumeBytes(m.field(number))
	return value
}
