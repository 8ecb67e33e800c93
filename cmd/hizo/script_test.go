package main

import (
	"context"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/api/bootstrap"
	"github.com/hizo/hizo/api/inject"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/audit"
	"github.com/hizo/hizo/cluster/clustertest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/rotate"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/generated"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/crypto/testenv"
)

var update = flag.Bool("update", false, "rewrite golden files and the expectations of scripts")

func TestMain(m *testing.M) {
	testenv.Isolate()
	testscript.Main(withRealClient{m}, map[string]func(){"hizo": main})
}

// withRealClient makes the tests use the real hizo program as the hizo command, instead of
// testscript's default, a copy of this test binary. The real program also starts in less than half
// the time.
type withRealClient struct{ m *testing.M }

func (w withRealClient) Run() int {
	copied, err := exec.LookPath("hizo")
	if err == nil {
		err = os.Remove(copied)
	}
	if err == nil {
		_, err = testenv.Build(filepath.Dir(copied), "hizo")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return w.m.Run()
}

// TestLocalScripts runs the scripts that need no cluster.
func TestLocalScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir: "testdata/local", UpdateScripts: *update, RequireUniqueNames: true,
		Setup: func(env *testscript.Env) error {
			env.Setenv("HOME", env.WorkDir)
			env.Vars = append(env.Vars, quickRace)
			return nil
		},
	})
}

// TestClusterScripts runs scripts against a shared three-node cluster. Each script uses its own
// vaults and users, named after the script ($NAME). A script starts with an engineer's token, the
// vault $NAME, and the token of the workload $NAME/train. It also gets a policy file that lets this
// workload inject every secret in the vault.
func TestClusterScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	backups := t.TempDir()
	rotations := rotate.New(rotate.Config{
		Targets: map[string]target.Target{"generated": generated.New(), "postgresql": postgres.New()},
	})
	c := apitest.Start(t, apitest.Options{
		StableLeader: true,
		Options: clustertest.Options{
			LeaderTasks: func(string) []cluster.LeaderTask { return []cluster.LeaderTask{rotations.RunLeaderTask} },
		},
		Configure: func(conf *api.Config) {
			conf.Rotations = rotations
			keepBackups(t, backups, conf)
		},
		Leases: func(string) *lease.Engine {
			return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
		},
	})
	t.Run("scripts", func(t *testing.T) {
		testscript.Run(t, testscript.Params{
			Dir: "testdata/cluster", UpdateScripts: *update, RequireUniqueNames: true, Cmds: awaiting(c),
			Setup: func(env *testscript.Env) error {
				skipUnlessMainScript(env)
				env.Setenv("BACKUPS", backups)
				return connectScript(c, env)
			},
		})
	})
	t.Run("leases", func(t *testing.T) {
		pg := servertest.StartPostgres(t)
		testscript.Run(t, testscript.Params{
			Dir: "testdata/leases", UpdateScripts: *update, RequireUniqueNames: true, Cmds: awaiting(c),
			Setup: func(env *testscript.Env) error {
				skipUnlessMainScript(env)
				return leaseScript(c, pg, env)
			},
		})
	})
	t.Run("federation", func(t *testing.T) { // not parallel, because an issuer can be registered only once per cluster
		testenv.Integration(t, manyProcesses)
		f := newFederation(t, c)
		testscript.Run(t, testscript.Params{
			Dir: "testdata/federation", UpdateScripts: *update, RequireUniqueNames: true, Cmds: awaiting(c),
			Setup: func(env *testscript.Env) error {
				env.Vars = append(env.Vars, f.environ(t, env.WorkDir)...)
				return connectScript(c, env)
			},
		})
	})
	t.Run("teams", func(t *testing.T) { // after the scripts that expect no vault to be delegated
		testenv.Integration(t, manyProcesses)
		f := newFederation(t, c)
		testscript.Run(t, testscript.Params{
			Files: []string{"testdata/teams.txt"},
			Setup: func(env *testscript.Env) error {
				env.Vars = append(env.Vars, f.environ(t, env.WorkDir)...)
				return connectEngineer(c, env)
			},
		})
	})
	t.Run("config", func(t *testing.T) { // it delegates a vault too
		testenv.Integration(t, manyProcesses)
		testscript.Run(t, testscript.Params{
			Files: []string{"testdata/config.txt"},
			Setup: func(env *testscript.Env) error { return connectEngineer(c, env) },
		})
	})
	for _, part := range []struct {
		name string
		test func(*testing.T, *apitest.Cluster)
	}{{"long jobs", testLongJobs}, {"invisible", testInvisible}, {"terminal", testTerminal}} {
		t.Run(part.name, func(t *testing.T) {
			testenv.Integration(t, manyProcesses)
			part.test(t, c)
		})
	}
}

const manyProcesses = "CPU time for many runs of hizo"

// skipUnlessMainScript limits `make test` to the scripts that store, inject, rotate, lease and
// audit a secret. `make test-integration` runs all scripts, which takes over a minute of CPU time.
func skipUnlessMainScript(env *testscript.Env) {
	switch strings.TrimPrefix(filepath.Base(env.WorkDir), "script-") {
	case "secrets", "run", "pipeline", "rotations", "leased", "audit":
	default:
		testenv.Integration(env.T().(testing.TB), manyProcesses)
	}
}

// TestInitScripts covers a cluster's first node, from its bootstrap file to sealing and unsealing.
func TestInitScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a node")
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata/init", UpdateScripts: *update, RequireUniqueNames: true,
		Setup: func(env *testscript.Env) error {
			env.Setenv("HOME", env.WorkDir)
			env.Vars = append(env.Vars, quickRace)
			return startNode(env.T().(testing.TB), env, env.Defer)
		},
	})
}

// startNode starts one uninitialized node and writes its bootstrap file, as hizod server does.
func startNode(t testing.TB, env *testscript.Env, cleanup func(func())) error {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	addr := lis.Addr().String()
	c := clustertest.New(t, clustertest.Options{Nodes: 1, ClientAddr: func(string) string { return addr }})
	key := c.Nodes[0].Keys().ServingKey()
	boot := bootstrap.File{
		Node: c.Nodes[0].ID, Address: addr, KeySHA256: hex.EncodeToString(key[:]), Token: bootstrap.NewToken(),
	}
	server, err := api.New(api.Config{
		Node: c.Nodes[0].Node, BootstrapToken: boot.Token, Passwords: apitest.FastPasswords, Version: "test",
	})
	if err != nil {
		return err
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(lis) }()
	cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // shut down without waiting for open calls
		_ = server.Shutdown(ctx)
		<-served
	})
	if err := boot.Write(filepath.Join(env.WorkDir, "bootstrap")); err != nil {
		return err
	}
	boot.KeySHA256 = strings.Repeat("0", 64)
	env.Setenv("NODE", addr)
	return boot.Write(filepath.Join(env.WorkDir, "other-node"))
}

// connectScript is like connectEngineer, but also creates the vault $NAME and the workload
// $NAME/train.
func connectScript(c *apitest.Cluster, env *testscript.Env) error {
	name := strings.TrimPrefix(filepath.Base(env.WorkDir), "script-")
	env.Setenv("NAME", name)
	policy := `permit (principal == Hizo::Workload::"` + name +
		`/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"` + name + `");
`
	if name == "report" {
		if err := writeFiles(env, map[string]string{"auditor": c.User("reporter", "Auditor").Token}); err != nil {
			return err
		}
	}
	return errors.Join(connectEngineer(c, env),
		writeFiles(env, map[string]string{"workload": c.Workload(name+"/train", "").Token, "train.cedar": policy}))
}

// connectEngineer sets the variables and writes the files with which hizo acts as c.Engineer.
func connectEngineer(c *apitest.Cluster, env *testscript.Env) error {
	env.Setenv("HOME", env.WorkDir)
	env.Vars = append(env.Vars, quickRace)
	env.Setenv("XDG_CONFIG_HOME", filepath.Join(env.WorkDir, ".config"))
	env.Setenv("HIZO_ADDRS", strings.Join(c.Addrs(), ","))
	env.Setenv("HIZO_CACERT", filepath.Join(env.WorkDir, "ca.pem"))
	env.Setenv("HIZO_TOKEN_FILE", filepath.Join(env.WorkDir, "engineer"))
	env.Setenv("PASSWORD", apitest.Password)
	leader := c.Leader()
	genesis, err := leader.Store().AuditLeaf(0)
	if err != nil {
		return err
	}
	trust := audit.Trust{Cluster: inject.ClusterText(leader.Status().ClusterID), Genesis: audit.LeafHash(genesis)}
	return writeFiles(env, map[string]string{
		"trust": trust.String() + "\n", "ca.pem": string(c.CA), "engineer": c.Engineer.Token,
	})
}

func writeFiles(env *testscript.Env, files map[string]string) error {
	for file, content := range files {
		if err := os.WriteFile(filepath.Join(env.WorkDir, file), []byte(content), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// leaseScript gives a script access to a PostgreSQL server. The port is in $PGPORT, the CA
// certificate is in ca-pg.pem, and the administrator's name and password are in files.
func leaseScript(c *apitest.Cluster, pg *servertest.Postgres, env *testscript.Env) error {
	if err := connectScript(c, env); err != nil {
		return err
	}
	env.Setenv("PGPORT", strconv.Itoa(pg.Port))
	name := env.Getenv("NAME")
	if name == "allowed" {
		if err := os.WriteFile(filepath.Join(env.WorkDir, "auditor"), []byte(c.User("colleague", "Auditor").Token),
			0o600); err != nil {
			return err
		}
	}
	policy := `permit (principal == Hizo::Workload::"` + name +
		`/train", action == Hizo::Action::"lease", resource == Hizo::LeaseRole::"` + name + `/db");
`
	return writeFiles(env, map[string]string{
		"lease.cedar": policy, "ca-pg.pem": pg.CA, "pg-user": pg.User, "pg-password": pg.Password,
	})
}
