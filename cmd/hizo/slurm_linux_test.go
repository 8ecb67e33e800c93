package main

import (
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/lease"
	"github.com/hizo/hizo/cluster/target"
	"github.com/hizo/hizo/cluster/target/postgres"
	"github.com/hizo/hizo/cluster/target/servertest"
	"github.com/hizo/hizo/transport/freeport"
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
			env.Setenv(fmt.Sprint("PORT", i), strings.TrimPrefix(freeport.Addr(), "127.0.0.1:"))
		}
		return leaseScript(c, pg, env)
	}})
}
