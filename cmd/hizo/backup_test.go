package main

import (
	"context"
	"testing"

	"github.com/hizo/hizo/api"
	"github.com/hizo/hizo/cluster"
	"github.com/hizo/hizo/cluster/backup"
	"github.com/hizo/hizo/cluster/backup/scheduler"
	"github.com/hizo/hizo/fsm"
)

// nodeBackups provides backups for a test node in the same way as hizod does.
type nodeBackups struct {
	*scheduler.Scheduler
	node *cluster.Node
}

func (b nodeBackups) Create(ctx context.Context) (fsm.Backup, error) {
	return b.Scheduler.Create(ctx, b.node)
}

// keepBackups configures a test node to store backups in dir, which all nodes of the cluster share.
func keepBackups(t *testing.T, dir string, conf *api.Config) {
	destination, err := backup.OpenDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	k, err := scheduler.New(scheduler.Config{Destination: destination, Version: "test"})
	if err != nil {
		t.Fatal(err)
	}
	conf.Backups = nodeBackups{k, conf.Node.(*cluster.Node)}
}
