package main

import (
	"flag"
	"fmt"
	"net"
	"path/filepath"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
)

var withSlurm = flag.Bool("slurm", false, "run TestSlurm, which needs root and Debian's slurm-wlm")

// TestSlurm runs the commands in docs/guides/slurm.md against real Slurm and PostgreSQL servers.
func TestSlurm(t *testing.T) {
	if !*withSlurm {
		t.Skip("needs slurm-wlm: run make e2e SUITE=slurm")
	}
	pg := servertest.StartPostgres(t)
	c := apitest.Start(t, apitest.Options{Leases: func(string) *lease.Engine {
		return lease.New(lease.Config{Users: map[string]target.Users{"postgresql": postgres.NewUsers()}})
	}})
	guide, err := filepath.Abs("../../docs/guides/slurm.md")
	if err != nil {
		t.Fatal(err)
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/slurm", Setup: func(env *testscript.Env) error {
		env.Setenv("GUIDE", guide)
		for i := range 3 {
			free, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return err
			}
			defer free.Close()
			env.Setenv(fmt.Sprint("PORT", i), fmt.Sprint(free.Addr().(*net.TCPAddr).Port))
		}
		return leaseScript(c, pg, env)
	}})
}
