package main

import (
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/hizo/hizo/api/apitest"
	"github.com/hizo/hizo/cluster/clustertest"
)

func TestRotatingOverAGapLeavesWork(t *testing.T) {
	clock := &clustertest.Clock{}
	c := apitest.Start(t, apitest.Options{
		Options: clustertest.Options{Nodes: 1, Clock: clock, Development: true, CheckpointEvery: 50 * time.Millisecond},
	})
	c.User("bob")
	c.PruneLog(t, clock)
	testscript.Run(t, testscript.Params{Files: []string{"testdata/gap.txt"}, Setup: func(env *testscript.Env) error {
		env.Setenv("LATER", time.UnixMilli(c.Leader().Store().Time()+2000).Format(time.RFC3339))
		return connectScript(c, env)
	}})
}
