package lease_test

import (
	"context"
	"crypto/rand"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/crypto/envelope"
	"github.com/hizo/hizo/crypto/keyring"
	"github.com/hizo/hizo/crypto/secret"
	"github.com/hizo/hizo/fsm"
)

// server is a fake database. It responds immediately, so that benchmarks measure only the work of
// the cluster.
type server struct {
	dropped  atomic.Int64
	response atomic.Pointer[func(context.Context, target.User) error] // handler for Drop; if nil, Drop succeeds
}

func (s *server) Check(map[string]string) error             { return nil }
func (s *server) Create(context.Context, target.User) error { return nil }
func (s *server) Renew(context.Context, target.User) error  { return nil }
func (s *server) Drop(ctx context.Context, u target.User) error {
	if response := s.response.Load(); response != nil {
		if err := (*response)(ctx, u); err != nil {
			return err
		}
	}
	s.dropped.Add(1)
	return nil
}

// fixture is a test cluster with the lease role ml/db on a fake database server.
type fixture struct {
	*clustertest.Cluster
	t      testing.TB
	clock  *clustertest.Clock
	server *server
}

func start(t testing.TB, nodes int) *fixture {
	t.Helper()
	w := &fixture{t: t, clock: &clustertest.Clock{}, server: &server{}}
	engine := lease.New(lease.Config{
		Users: map[string]target.Users{"stub": w.server}, MinInterval: 10 * time.Millisecond, DropTimeout: time.Second,
	})
	w.Cluster = clustertest.Start(t, clustertest.Options{
		Nodes: nodes, Clock: w.clock, SnapshotBytes: 4 << 20, LeaderTasks: func(string) []cluster.LeaderTask {
			return []cluster.LeaderTask{engine.RunLeaderTask}
		},
	})
	w.secret()
	w.role("db", "stub one")
	w.ok(w.command("user/test", &fsm.WorkloadPut{Workload: fsm.Workload{Name: "ml/train"}}))
	return w
}

func (w *fixture) command(who string, body fsm.Body) fsm.Command {
	return fsm.Command{
		Principal: who, Body: body,
		Audits: []fsm.Audit{{Action: "test", Resource: "ml/db", Decision: fsm.Allowed, Private: make([]byte, 150)}},
	}
}

func (w *fixture) ok(cmd fsm.Command) fsm.Result {
	w.t.Helper()
	r, err := w.Leader().Propose(w.t.Context(), cmd)
	if err != nil || r.Code != fsm.CodeOK {
		w.t.Fatalf("%T: %+v, %v", cmd.Body, r, err)
	}
	return r
}

// secret creates the vault ml, and the administrator's secret that roles refer to.
func (w *fixture) secret() {
	w.t.Helper()
	keys := w.keys()
	key, err := keys.Generate("vault/ml", 1)
	if err != nil {
		w.t.Fatal(err)
	}
	vault := fsm.Vault{Name: "ml", Generation: 1}
	vault.MAC = w.mac(vault)
	w.ok(w.command("user/test", &fsm.VaultCreate{Vault: vault, Key: fsm.WrappedKey{
		Purpose: key.Purpose, Generation: key.Generation, RootGeneration: key.RootGeneration,
		Ciphertext: key.Ciphertext,
	}}))
	w.put("admin")
}

func (w *fixture) put(path string) { w.putVersion(path, 1, "boss") }

func (w *fixture) putVersion(path string, version uint32, username string) {
	w.t.Helper()
	keys := w.keys()
	sealed, err := envelope.SealValue(keys, envelope.Bind{
		Cluster: keys.Cluster(), Vault: "ml", Path: path, Version: uint64(version),
	}, 1,
		map[string]secret.Bytes{"username": secret.New([]byte(username)), "password": secret.New([]byte("pw"))})
	if err != nil {
		w.t.Fatal(err)
	}
	w.ok(w.command("user/test", &fsm.SecretPut{
		Vault: "ml", Path: path, Version: version, CAS: -1, Data: fsm.EncryptedValue(sealed),
	}))
}

func (w *fixture) keys() *keyring.Keyring {
	w.t.Helper()
	keys, err := w.Leader().Keyring()
	if err != nil {
		w.t.Fatal(err)
	}
	return keys
}

func (w *fixture) mac(record fsm.MACed) []byte {
	w.t.Helper()
	c, _ := w.Leader().Store().Cluster()
	mac, err := w.keys().MAC(c.MACGeneration, record.MACDomain(), record.MACBody())
	if err != nil {
		w.t.Fatal(err)
	}
	return mac
}

// role creates a lease role at the server with this name.
func (w *fixture) role(name, server string) { w.roleOf(name, server, "admin") }

func (w *fixture) roleOf(name, server, admin string) {
	w.t.Helper()
	role := fsm.LeaseRole{
		Vault: "ml", Name: name, Target: "stub", Server: server, AdminPath: admin,
		DefaultTTL: 3_600_000, MaxTTL: 24 * 3_600_000, Limit: fsm.MaxRoleLeases, By: "user/test",
	}
	rand.Read(role.Revision[:])
	role.MAC = w.mac(role)
	w.ok(w.command("user/test", &fsm.LeaseRolePut{Role: role}))
}

// open creates an active lease of a role with the given expiry.
func (w *fixture) open(role string, expires int64) fsm.Lease {
	w.t.Helper()
	l := w.newLease(role, expires)
	w.ok(w.command(l.Principal, &fsm.LeaseCreate{Lease: l}))
	w.ok(w.command(l.Principal, &fsm.LeaseActivate{ID: l.ID}))
	return l
}

func (w *fixture) newLease(role string, expires int64) fsm.Lease {
	w.t.Helper()
	leader := w.Leader()
	r, _ := leader.Store().LeaseRole("ml", role)
	l := fsm.Lease{
		Vault: "ml", Role: role, Revision: r.Revision, Server: r.Server, Principal: "workload/ml/train",
		Issued: leader.Store().Time(), Expires: expires, MaxExpires: expires, AdminVersion: 1,
	}
	rand.Read(l.ID[:])
	l.Username = lease.Username(l.ID)
	l.MAC = w.mac(l)
	return l
}

func (w *fixture) now() int64 { return w.clock.Now().UnixMilli() }

func (w *fixture) left() int {
	n := 0
	for slot := ""; ; {
		page, next := w.Leader().Store().Leases("", "", slot, 10_000)
		n += len(page)
		if slot = next; next == "" {
			return n
		}
	}
}
